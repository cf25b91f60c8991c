"""Runs OpenTofu or Terraform with the real AWS provider, which it never downloads."""

import argparse
import os
import shutil
from collections.abc import Mapping
from pathlib import Path

from ..commands import NotRun, run

INSTALL = "`micromamba create -p DIR -c conda-forge opentofu terraform-provider-aws`, and put DIR/bin on the PATH"


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--terraform",
        default=os.environ.get("ACCEPTANCE_TERRAFORM"),
        help="the infrastructure tool [env: ACCEPTANCE_TERRAFORM] [default: `tofu` or `terraform` on the PATH]",
    )
    parser.add_argument(
        "--plugin-dir",
        default=os.environ.get("ACCEPTANCE_PLUGIN_DIR"),
        help="a mirror with the AWS provider [env: ACCEPTANCE_PLUGIN_DIR] [default: `plugins` next to the tool's `bin`]",
    )


class Terraform:
    def __init__(self, options: argparse.Namespace, work: Path) -> None:
        program = shutil.which(options.terraform or "tofu") or shutil.which(options.terraform or "terraform")
        if program is None:
            raise NotRun(f"{options.terraform or 'OpenTofu'} is missing: run {INSTALL}")
        self.program = Path(program).resolve()
        self.plugins = Path(options.plugin_dir or self.program.parent.parent / "plugins").resolve()
        if not (self.plugins / "registry.terraform.io/hashicorp/aws").is_dir():
            raise NotRun(f"{self.plugins} lacks the AWS provider: set ACCEPTANCE_PLUGIN_DIR, or run {INSTALL}")
        self.folder = work / "terraform"
        self.env = {"TF_INPUT": "0", "TF_CLI_ARGS": "-no-color", "CHECKPOINT_DISABLE": "1"}

    def create_table(self, url: str, keys: Mapping[str, str]) -> None:
        self.folder.mkdir()
        shutil.copy(Path(__file__).with_name("main.tf"), self.folder)
        # With AWS_ENDPOINT_URL, a call to any other service stays on loopback too.
        self.env |= {**keys, "TF_VAR_url": url, "AWS_ENDPOINT_URL": url}
        self.run("init", f"-plugin-dir={self.plugins}")
        self.run("apply", "-auto-approve")

    def expect_empty_plan(self) -> None:
        self.run("plan", "-detailed-exitcode")

    def run(self, *arguments: str) -> None:
        run(self.program, f"-chdir={self.folder}", *arguments, env=self.env)
