"""What the functions of `script.py` make of their arguments, and what they remember between calls."""
