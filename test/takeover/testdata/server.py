#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A minimal TLS server. Usage: server.py PORT CERTIFICATE KEY [OPTION...]

If CERTIFICATE is "-", it does not use TLS. On SIGHUP it reloads its files, and keeps the current
key pair if the new files are invalid.

user=NAME  switch to that user before reading the files
wait=N     wait for N seconds before listening
watch      reload the files whenever one of them changes
rsa        offer only cipher suites for RSA keys
"""

import os
import pwd
import signal
import socket
import ssl
import sys
import threading
import time


def drop_privileges(name: str) -> None:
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
            print("the old pair stays:", error, flush=True)

    def watch(self) -> None:
        def state() -> list[tuple[int, int]]:
            return [(s.st_ino, s.st_mtime_ns) for s in map(os.stat, self.files)]

        previous = state()
        while True:
            time.sleep(0.3)
            try:
                current = state()
            except OSError:
                continue
            if current != previous:
                previous = current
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
    options = dict((arg + "=").split("=")[:2] for arg in sys.argv[4:])
    if "user" in options:
        drop_privileges(options["user"])
    files = [] if sys.argv[2] == "-" else sys.argv[2:4]
    server = Server(int(sys.argv[1]), files, options)
    signal.signal(signal.SIGHUP, server.reload)
    if "watch" in options and files:
        threading.Thread(target=server.watch, daemon=True).start()
    server.serve()


main()
