"""The real clocks, also while an application's test has replaced those of the module `time`.

Deadlines and leases must pass as fast as they do at the nodes. Request IDs use only the nodes' clocks.
"""

import importlib.machinery
import importlib.util
from collections.abc import Callable

# A test can freeze time before it imports this package, and freezegun also replaces the references that other modules
# hold. The functions of a separate instance of the module are safe from both.
_spec = importlib.machinery.BuiltinImporter.find_spec("time")
assert _spec is not None
_time = importlib.util.module_from_spec(_spec)

monotonic: Callable[[], float] = _time.monotonic
# time-machine still changes this clock. It only reveals a suspended machine, so a jump costs a ping or a handshake.
wall_time: Callable[[], float] = _time.time
