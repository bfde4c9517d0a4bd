"""Starts a run's hosts on other machines, over SSH or on a Ray cluster. No launcher takes part in the training."""
