// SPDX-License-Identifier: Apache-2.0

package dial

import "time"

// How long each step of a request may take. Each step has its own time, so that a slow one
// leaves the next what it needs. A limit is for a peer that is gone, not for one that is slow:
// whoever asks a busy server again makes it slower.
const (
	// LookUp is for a name. A resolver waits 5 s for a name server that is down before it asks
	// the next of up to three, and does so for each domain in search of resolv.conf(5).
	LookUp = 30 * time.Second
	// Connect is for TCP. The kernel repeats a lost first packet after 1, 3 and 7 s.
	Connect = 10 * time.Second
	// Handshake is for TLS, which a server does late that has ten thousand hosts at once, or that
	// pauses.
	Handshake = time.Minute
	// Answer is for the server's work, from the whole request to the first byte. A challenge is
	// good for as long, and a CA with its key in a busy HSM takes 20 s for a signature.
	Answer = time.Minute
	// Away is for a server that refuses requests or connections, as while it restarts or the
	// cluster has no leader. Requests are repeated until then.
	Away = 30 * time.Second
	// Request is all steps together.
	Request = LookUp + Connect + Handshake + Answer

	// Beside is how long one address keeps the next from being tried beside it (RFC 8305).
	Beside = 300 * time.Millisecond
)
