import re
import subprocess
import sys
from pathlib import Path

from cluster import PATIENCE

README = (Path(__file__).parents[1] / "README.md").read_text()
DEMO_URL = "http://127.0.0.1:7101"


def block(language):
    return re.search(rf"```{language}\n(.*?)```", README, re.DOTALL)[1]


def run(program, directory):
    command = [sys.executable, "-c", program]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=2 * PATIENCE, check=False)
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stderr
    return done.stdout


def test_quick_start_prints_what_the_readme_shows(cluster, tmp_path):
    program = block("python")
    assert re.findall(r"https?://[\w.:]+", program) == [DEMO_URL]
    assert run(program.replace(DEMO_URL, cluster.url("us-east")), tmp_path) == block("text")


def test_process_exits_with_an_open_client(cluster, tmp_path):
    program = f"import hansa\nclient = hansa.Client({cluster.url('us-east')!r}, connect_timeout={PATIENCE})\n"
    assert run(program + "print(client.endpoints()[0].node)", tmp_path) == "us-east-1\n"
