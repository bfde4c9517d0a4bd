"""The worker's process, its settings, and the interface of a back end."""
