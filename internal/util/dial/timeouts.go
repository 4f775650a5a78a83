// SPDX-License-Identifier: Apache-2.0

package dial

import "time"

// Timeouts for the steps of a request. Each step has its own timeout, so that a slow step does not
// use up the time of the next. The timeouts are long because they are meant to detect a dead peer.
// Retrying a request to a server that is merely busy would slow it down further.
const (
	// LookupTimeout limits name resolution. A resolver waits 5 s for a dead name server before it
	// tries the next of up to three, and repeats that for each search domain in resolv.conf(5).
	LookupTimeout = 30 * time.Second
	// ConnectTimeout limits the TCP handshake. The kernel retransmits a lost SYN after 1, 3 and 7
	// s.
	ConnectTimeout = 10 * time.Second
	// HandshakeTimeout limits the TLS handshake. A server can be slow to complete it while it is
	// paused, or while ten thousand hosts connect at once.
	HandshakeTimeout = time.Minute
	// ResponseTimeout limits the time from the end of the request to the first byte of the
	// response. It equals the lifetime of a challenge. A CA whose key is in a busy HSM can take 20
	// s to sign.
	ResponseTimeout = time.Minute
	// RetryWindow is the period during which requests are retried if the server rejects requests or
	// connections, for example while it restarts or while the cluster has no leader.
	RetryWindow = 30 * time.Second
	// RequestTimeout limits all steps of one request together.
	RequestTimeout = LookupTimeout + ConnectTimeout + HandshakeTimeout + ResponseTimeout

	// FallbackDelay is the time to wait for a connection before also trying the next IP address
	// (RFC 8305).
	FallbackDelay = 300 * time.Millisecond
)
