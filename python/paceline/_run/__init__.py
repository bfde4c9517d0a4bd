"""Talks to the run: the back ends of both engines, and what the workers must agree on."""
