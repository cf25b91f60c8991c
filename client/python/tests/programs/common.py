"""The settings of the programs that test_processes.py runs."""

import os

import hansa

KEY = os.environ["TEST_KEY"]


def connect(kind=hansa.Client):
    certs = hansa.Certs(os.environ["TEST_CERTS"], "root")
    return kind(os.environ["TEST_URL"], certs=certs, timeout=60, connect_timeout=60)


def open_files():
    return len(os.listdir("/dev/fd"))
