"""Takes one application from its first test to production and back, with the manual's commands."""

import os
import sys
from contextlib import ExitStack
from pathlib import Path

from .. import gate
from . import terraform
from .processes import Processes
from .steps import Journey


def isolate(work: Path) -> None:
    """No client may use the user's AWS account, saved clusters, Terraform settings or proxy."""
    for name in list(os.environ):
        if name.startswith(("AWS_", "TF_")) or name.lower().endswith("_proxy"):
            del os.environ[name]
    os.environ.update(HOME=str(work), TMPDIR=str(work), XDG_CONFIG_HOME=str(work), AWS_EC2_METADATA_DISABLED="true")


def main() -> int:
    parser = gate.parser("deploy/acceptance/journey/run", __doc__)
    terraform.add_options(parser)
    options = parser.parse_args()

    def steps(work: Path, cleanup: ExitStack) -> None:
        isolate(work)
        processes = Processes(work, cleanup)
        journey = Journey(options, work, processes)
        with gate.diagnosing(processes.diagnose):
            journey.run()

    return gate.run("journey", options, steps)


if __name__ == "__main__":
    sys.exit(main())
