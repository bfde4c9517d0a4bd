"""Connects a script's loop, or a framework's, to the session."""
