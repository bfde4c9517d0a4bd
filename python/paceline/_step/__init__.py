"""The session, and what happens inside one step."""
