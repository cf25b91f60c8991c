apiVersion: v2
name: hansa
description: One region of a Hansa cluster
version: 0.6.0
kubeVersion: ">=1.30.0-0"
