"""Settings that differ between `make test` and `make soak`."""

import os

IS_SOAK = os.environ.get("HOLDFAST_SOAK") == "1"
# Between two messages of a device that supplies background load.
SEND_PAUSE_SECONDS = 0 if IS_SOAK else 0.05
