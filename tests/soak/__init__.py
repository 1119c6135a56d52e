"""Long and crowded loads, which find leaks and test the memory limit."""
