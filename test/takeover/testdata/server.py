#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A minimal TLS server: server.py PORT CERTIFICATE KEY [OPTION...]

It serves without TLS if CERTIFICATE is "-". On SIGHUP it reloads the files, and keeps the old pair if they are invalid.

user=NAME  switch to this user before reading the files
wait=N     start listening N seconds after startup
watch      reload the files whenever one of them changes
rsa        offer only ciphers for RSA keys
"""

import os
import pwd
import signal
import socket
import ssl
import sys
import threading
import time


def switch_user(name: str) -> None:
    account = pwd.getpwnam(name)
    os.setgroups([])
    os.setgid(account.pw_gid)
    os.setuid(account.pw_uid)


def load(files: list[str], only_rsa: bool) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    if only_rsa:
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers("ECDHE-RSA-AES128-GCM-SHA256:ECDHE-RSA-AES256-GCM-SHA384")
    context.load_cert_chain(*files)
    return context


class Server:
    def __init__(self, port: int, files: list[str], options: dict[str, str]) -> None:
        self.files, self.only_rsa = files, "rsa" in options
        self.context = load(files, self.only_rsa) if files else None
        time.sleep(float(options.get("wait", "0")))
        self.socket = socket.create_server(("127.0.0.1", port))

    def reload(self, *_: object) -> None:
        try:
            if self.files:
                self.context = load(self.files, self.only_rsa)
        except (OSError, ssl.SSLError) as error:
            print("keeping the old pair:", error, flush=True)

    def watch(self) -> None:
        def state() -> list[tuple[int, int]]:
            return [(s.st_ino, s.st_mtime_ns) for s in map(os.stat, self.files)]

        known = state()
        while True:
            time.sleep(0.3)
            try:
                now = state()
            except OSError:
                continue
            if now != known:
                known = now
                self.reload()

    def serve(self) -> None:
        while True:
            connection, _ = self.socket.accept()
            connection.settimeout(5)
            try:
                if self.context:
                    connection = self.context.wrap_socket(connection, server_side=True)
                connection.close()
            except OSError:
                connection.close()


def main() -> None:
    options = dict((option + "=").split("=")[:2] for option in sys.argv[4:])
    if "user" in options:
        switch_user(options["user"])
    files = [] if sys.argv[2] == "-" else sys.argv[2:4]
    server = Server(int(sys.argv[1]), files, options)
    signal.signal(signal.SIGHUP, server.reload)
    if "watch" in options and files:
        threading.Thread(target=server.watch, daemon=True).start()
    server.serve()


main()
