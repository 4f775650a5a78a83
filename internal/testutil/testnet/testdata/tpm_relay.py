# SPDX-License-Identifier: Apache-2.0
"""Relays raw TPM commands from stdin to the TCTI named in argv[1], and responses to stdout.

tpm2_send does the same, but version 5.7 rejects commands without parameters, such as
TPM2_ReadClock.
"""

import sys
from ctypes import CDLL, CFUNCTYPE, POINTER, Structure, byref, create_string_buffer
from ctypes import c_char_p, c_int32, c_size_t, c_uint32, c_uint64, c_void_p

HEADER_SIZE = 10
MAX_RESPONSE_SIZE = 4096
NO_TIMEOUT = -1


class Tcti(Structure):
    """The first fields of TSS2_TCTI_CONTEXT_COMMON_V1, from the TCG's TCTI specification."""

    _fields_ = [
        ("magic", c_uint64),
        ("version", c_uint32),
        ("transmit", CFUNCTYPE(c_uint32, c_void_p, c_size_t, c_char_p)),
        ("receive", CFUNCTYPE(c_uint32, c_void_p, POINTER(c_size_t), c_char_p, c_int32)),
    ]


def check(action: str, code: int) -> None:
    if code != 0:
        sys.exit(f"tpm_relay: {action}: TSS error {code:#x}")


def main(name: str) -> None:
    tcti = POINTER(Tcti)()
    check("connect", CDLL("libtss2-tctildr.so.0").Tss2_TctiLdr_Initialize(name.encode(), byref(tcti)))
    while header := sys.stdin.buffer.read(HEADER_SIZE):
        command = header + sys.stdin.buffer.read(int.from_bytes(header[2:6], "big") - HEADER_SIZE)
        check("transmit", tcti.contents.transmit(tcti, len(command), command))
        response, size = create_string_buffer(MAX_RESPONSE_SIZE), c_size_t(MAX_RESPONSE_SIZE)
        check("receive", tcti.contents.receive(tcti, byref(size), response, NO_TIMEOUT))
        sys.stdout.buffer.write(response.raw[: size.value])
        sys.stdout.buffer.flush()


main(sys.argv[1])
