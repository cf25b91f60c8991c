"""Runs the deployment gate of one platform. Start it in the repository's root, as `python3 -m deploy.acceptance`."""

import argparse
import importlib
import secrets
import sys
from contextlib import ExitStack
from pathlib import Path

from . import gate
from .commands import version_of
from .deployment import Deployment, Release, Setup
from .lifecycle import Lifecycle

# The module of each platform, and its subclass of `Deployment`.
PLATFORMS = {"compose": "Compose", "kubernetes": "Kubernetes", "systemd": "Systemd"}


def deployment_files(text: str) -> Path:
    if not Path(text, "compose.yaml").is_file():
        raise argparse.ArgumentTypeError(f"{text} is not the directory `deploy` of a release")
    return Path(text).resolve()


def release(files: Path, hansa: Path, sink: Path | None) -> Release:
    return Release(version_of(hansa), files, hansa, sink)


def main() -> int:
    first = argparse.ArgumentParser(prog="python3 -m deploy.acceptance", description=__doc__)
    first.add_argument("platform", choices=PLATFORMS, help="add --help after it to list its options")
    name = first.parse_args(sys.argv[1:2]).platform
    platform: type[Deployment] = getattr(importlib.import_module(f".{name}", __package__), PLATFORMS[name])

    parser = gate.parser(f"{first.prog} {name}", platform.__doc__)
    parser.add_argument("--earlier-binary", type=gate.program, required=True, help="the `hansa` of the earlier release")
    parser.add_argument("--earlier-files", type=deployment_files, required=True, help="its directory `deploy`")
    platform.add_options(parser)
    options = parser.parse_args(sys.argv[2:])

    def steps(work: Path, cleanup: ExitStack) -> None:
        setup = Setup(
            name=f"hansa-gate-{secrets.token_hex(3)}",
            work=work,
            current=release(Path(__file__).resolve().parents[1], options.binary, options.sink_binary),
            earlier=release(options.earlier_files, options.earlier_binary, None),
            options=options,
            cleanup=cleanup,
        )
        deployment = platform(setup)
        with gate.diagnosing(deployment.diagnose):
            Lifecycle(deployment).run()

    return gate.run(name, options, steps)


if __name__ == "__main__":
    sys.exit(main())
