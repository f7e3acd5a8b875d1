"""What can be done with a whole file: format it, make the other node's of it, compare two nodes."""
