"""WebRTC clients reach each other through the TURN servers of a cluster: `make webrtc`."""
