"""The release gates that follow the manual: one for each deployment platform, and the package `journey`.

The deployment gates:

- `deployment` defines the interface that each platform implements: `compose`, `kubernetes` and `systemd`.
- `lifecycle` takes a deployment through its steps, and checks the cluster after each step.
- `load` writes to the cluster, and compares the cluster's rows with its own record.
- `image` builds the container image of a release, and `machine` boots machines with systemd.

All gates:

- `gate` has the common options and the exit codes.
- `cluster` administers a cluster with `hansa`, and `files` edits its configuration files.
- `checks` compares the reports of `hansa` and `hansa-sink`, and the stored data, with the expected state.
- `commands` runs programs and waits for states, always with a time limit.
"""
