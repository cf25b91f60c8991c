"""Endpoint addresses, TLS certificates and tokens."""

from __future__ import annotations

import ipaddress
import os
import re
import ssl
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from ._errors import invalid
from ._fork import delaying_forks
from ._signatures import check_types
from ._tasks import in_thread

# A token has about 50 characters. The limit catches a path that names the wrong file.
TOKEN_FILE_BYTES_MAX = 4096

Metadata = tuple[tuple[str, str], ...]


@dataclass(frozen=True)
class Certs:
    """A directory that `hansa certs create` made. The client reads its files for each new connection.

    The client trusts the certificate authorities in `ca.crt`. With `user`, it presents the certificate `USER.crt`
    and signs with the key `USER.key`.
    """

    directory: str | os.PathLike[str]
    user: str | None = None

    def __post_init__(self) -> None:
        check_types("Certs", Certs, vars(self))


@dataclass(frozen=True)
class Address:
    url: str
    target: str
    """The host and port."""
    secure: bool
    host: str
    port: int


@dataclass(frozen=True)
class Credentials:
    """The sources of a client's certificates and token."""

    certs: Certs | None
    token: str | Callable[[], str] | None = field(repr=False)
    token_file: str | os.PathLike[str] | None

    def __post_init__(self) -> None:
        if self.token is not None and self.token_file is not None:
            raise invalid("both `token` and `token_file` are set: pass only one of them", "token")

    @property
    def renewable(self) -> bool:
        """Whether a new connection may present other credentials than an earlier one."""
        return callable(self.token) or self.token_file is not None or bool(self.certs and self.certs.user)

    def address(self, text: str) -> Address:
        """Parses an endpoint's URL or `host:port`, and checks that these credentials may be used with it."""
        url = text if "://" in text else f"{'https' if self.certs else 'http'}://{text}"
        found = re.fullmatch(r"(https?)://(([\w.-]+|\[[0-9a-fA-F:.]+\]):([0-9]{1,5}))/?", url, re.ASCII)
        if not found or not 0 < int(found[4]) < 65536:
            message = f"`{text}` is not a valid endpoint: use http://host:port, or https://host:port with certificates"
            raise invalid(message, "endpoints")
        secure = found[1] == "https"
        if secure and self.certs is None:
            raise invalid(f"`{url}` uses TLS, but no certificates are configured: pass `certs`", "certs")
        has_token = self.token is not None or self.token_file is not None
        if has_token and not secure and not _is_loopback(found[3].strip("[]")):
            message = f"cannot send the token to `{url}` in plain text: use https with the cluster's ca.crt"
            raise invalid(message, "endpoints")
        return Address(f"{found[1]}://{found[2]}", found[2], secure, found[3].strip("[]"), int(found[4]))

    async def load(self, secure: bool) -> tuple[ssl.SSLContext | None, Metadata]:
        """Reads the files and runs the token callback, without blocking the event loop."""
        if not secure and not self.renewable:
            return None, self._load_token()
        return await in_thread(lambda: (self._load_tls() if secure else None, self._load_token()))

    def _load_tls(self) -> ssl.SSLContext:
        assert self.certs is not None
        directory, user = Path(self.certs.directory), self.certs.user
        with delaying_forks():
            # This context verifies the host name, and trusts none of the system's certificate authorities.
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.set_alpn_protocols(["h2"])
            try:
                context.load_verify_locations(_pem_file(directory / "ca.crt"))
                if user is not None:
                    key, certificate = _pem_file(directory / f"{user}.key"), _pem_file(directory / f"{user}.crt")
                    # Without a password, OpenSSL would prompt for one if the key is encrypted.
                    context.load_cert_chain(certificate, key, password="")
            except OSError as error:
                message = f"cannot load the certificates in {directory} ({error}): use those that `hansa certs` created"
                raise invalid(message, "certs") from None
        return context

    def _load_token(self) -> Metadata:
        if self.token_file is not None:
            try:
                with open(self.token_file, "rb") as file:
                    token = file.read(TOKEN_FILE_BYTES_MAX + 1).decode(errors="replace")
            except OSError as error:
                raise invalid(f"cannot read the token file {self.token_file}: {error.strerror}", "token") from None
        elif callable(self.token):
            try:
                token = self.token()
            except Exception as error:
                raise invalid(f"the token callback failed: {error}", "token") from error
        elif self.token is not None:
            token = self.token
        else:
            return ()
        found = isinstance(token, str) and re.fullmatch(r"\ufeff?\s*([!-~]+)\s*", token)
        if not found or len(token) > TOKEN_FILE_BYTES_MAX:
            raise invalid("invalid token: pass it exactly as `hansa access token` printed it", "token")
        return (("authorization", f"Bearer {found[1]}"),)


def _pem_file(path: Path) -> Path:
    """Checks a file first, because the errors of OpenSSL do not name it."""
    try:
        text = path.read_bytes()
    except OSError as error:
        raise invalid(f"cannot read {path}: {error.strerror}", "certs") from None
    if b"-----BEGIN " not in text:
        raise invalid(f"{path} is not a PEM file: use the files that `hansa certs` created", "certs")
    return path


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
