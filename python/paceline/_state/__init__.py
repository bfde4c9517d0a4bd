"""The script's models, optimizers and schedulers, as state that can be sent."""
