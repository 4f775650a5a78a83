#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""File helpers for the takeover tests.

files.py list DIR         prints the type, mode, owner, hash and ACL of each file in DIR
files.py grant USER FILE  adds an ACL entry that lets USER read FILE
"""

import hashlib
import os
import pwd
import stat
import struct
import sys

ACL = "system.posix_acl_access"


def acl_of(path: str) -> str:
    try:
        return os.getxattr(path, ACL).hex()
    except OSError:
        return "-"


def list_files(directory: str) -> None:
    """For a symlink, the mode, owner and hash are those of its target."""
    for name in sorted(os.listdir(directory)):
        path = os.path.join(directory, name)
        info = os.stat(path)
        with open(path, "rb") as file:
            digest = hashlib.sha256(file.read()).hexdigest()[:16]
        kind = "link" if os.path.islink(path) else "file"
        print(name, kind, oct(stat.S_IMODE(info.st_mode)), info.st_uid, info.st_gid, digest, acl_of(path))


def grant(user: str, path: str) -> None:
    mode = os.stat(path).st_mode
    group = mode >> 3 & 7
    # Each entry is (tag, permissions, ID). The tags are owner, named user, group, mask and others.
    entries = [(1, mode >> 6 & 7, -1), (2, 4, pwd.getpwnam(user).pw_uid), (4, group, -1), (16, group | 4, -1), (32, mode & 7, -1)]
    os.setxattr(path, ACL, struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries))


{"list": list_files, "grant": grant}[sys.argv[1]](*sys.argv[2:])
