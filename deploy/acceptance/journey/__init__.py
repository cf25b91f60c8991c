"""The gate that takes one application from its first test to production and back, with the manual's commands.

- `steps` has the six steps, and the checks after each of them.
- `application` is a DynamoDB application with a native worker, and `test_application` has its tests.
- `users` uses the application, and compares the stored data with its own record.
- `nodes` runs a secure cluster on loopback, with the rules in `access.toml`.
- `terraform` applies `main.tf`, `move` moves the table, and `backup` runs the continuous backup.
- `processes` runs programs in the background.
"""
