// SPDX-License-Identifier: Apache-2.0

package dial

import "time"

// Timeouts for the steps of a request. Each step has its own timeout, so that a slow step does not
// use up the time of the next. The timeouts are long because they are meant to detect a dead peer.
// Retrying a request to a server that is merely busy would slow it down further.
const (
	// LookupTimeout limits name resolution. A resolver tries up to three name servers and waits 5 s
	// for each dead server. It repeats this for each search domain in resolv.conf(5).
	LookupTimeout = 30 * time.Second
	// ConnectTimeout limits the TCP handshake. The kernel retransmits a lost SYN after 1, 3 and 7
	// s.
	ConnectTimeout = 10 * time.Second
	// HandshakeTimeout limits the TLS handshake. The handshake can be slow while the server is
	// paused, or while ten thousand hosts connect at once.
	HandshakeTimeout = time.Minute
	// ResponseTimeout limits the time from the end of the request to the first byte of the
	// response. It equals the lifetime of a challenge. It has to be long, because a CA whose key is
	// in a busy HSM can take 20 s to sign.
	ResponseTimeout = time.Minute
	// RetryWindow limits how long a client keeps retrying if the server rejects requests or
	// connections. That happens, for example, while the server restarts or while the cluster has no
	// leader.
	RetryWindow = 30 * time.Second
	// RequestTimeout limits all steps of one request together.
	RequestTimeout = LookupTimeout + ConnectTimeout + HandshakeTimeout + ResponseTimeout

	// FallbackDelay is the time to wait for a connection before also trying the next IP address
	// (RFC 8305).
	FallbackDelay = 300 * time.Millisecond
)
