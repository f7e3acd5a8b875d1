"""Virtual and static routes and policy routing rules."""
