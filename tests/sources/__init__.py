"""What Waystation is compiled from, in a clone, in an image and from the packed crates."""
