"""The guides, the examples, the chat and the manual's links: `make examples`."""
