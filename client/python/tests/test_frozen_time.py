"""An application's tests can freeze time without affecting the client."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import hansa
from cluster import PATIENCE, program_environment, reserve_port


@pytest.mark.parametrize("tool", ["freezegun", "time-machine"])
def test_calls_end_while_time_is_frozen(cluster, tool):
    with reserve_port() as holder:
        arguments = [cluster.url("us-east"), f"127.0.0.1:{holder.getsockname()[1]}", tool]
        command = [sys.executable, Path(__file__).parent / "programs/frozen.py", *arguments]
        subprocess.run(command, env=program_environment(), timeout=2 * PATIENCE, check=True)


def test_no_module_uses_a_clock_or_timer_that_a_test_can_freeze():
    freezable = r"import time\b|from time |loop\.time\(|call_later|call_at|asyncio\.(timeout|wait_for|sleep\((?!0\))|wait\(.*timeout)"
    modules = Path(hansa.__file__).parent.glob("*.py")
    assert [it.name for it in modules if re.search(freezable, it.read_text())] == ["_timers.py"]
