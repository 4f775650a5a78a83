// SPDX-License-Identifier: Apache-2.0

// Package journald provides a slog handler that writes to the systemd journal with its native
// protocol (https://systemd.io/JOURNAL_NATIVE_PROTOCOL/). Each attribute becomes a journal field
// with the prefix OMEN_, so operators can filter with, for example, journalctl
// OMEN_CERTIFICATE=verifier. Start reading at [Handler.Handle].
//
// Each value is sanitized to one printable line of limited length, so that text from the network
// cannot terminate a field or inject another field. To avoid leaking secrets, the handler formats a
// value with its String, Error, MarshalText or LogValue method, and never inspects struct fields. A
// struct or map without such a method is logged as its type name.
package journald
