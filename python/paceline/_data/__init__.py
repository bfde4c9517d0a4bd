"""Orders, divides and reads the script's data."""
