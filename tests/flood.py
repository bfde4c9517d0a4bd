"""Keeps 1,000 idle connections to a run's port, and replaces those that the run closes.

    flood.py ADDRESS SECONDS

It prints a line each time that it has all of them, and then pauses for the given number of seconds.
"""

import resource
import selectors
import socket
import sys
import time

resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))
idle = selectors.DefaultSelector()
while True:
    for closed, _ in idle.select(0):
        idle.unregister(closed.fileobj).fileobj.close()
    for _ in range(1000 - len(idle.get_map())):
        idle.register(socket.create_connection((sys.argv[1], 7077)), selectors.EVENT_READ)
    print("ready", flush=True)
    time.sleep(float(sys.argv[2]))  # This paces the flood.
