"""The JavaScript library in Chromium, in Firefox and as a package, against real nodes: `make client`."""
