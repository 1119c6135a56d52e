"""Blocking clients of mailboxes and vaults. No call waits longer than it is told to."""
