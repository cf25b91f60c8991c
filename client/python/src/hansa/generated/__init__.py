"""Protobuf messages, written by the script `generate`. They are not part of the public API."""
