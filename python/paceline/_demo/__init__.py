"""`paceline demo --pytorch`: `__main__.py` trains the script `train.py` in four ways, and compares them."""
