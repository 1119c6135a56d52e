"""Clients of the JavaScript library, in Node and in Chromium."""
