// SPDX-License-Identifier: Apache-2.0

// Package logins measures login throughput over TLS on real OpenBao servers, with a single node or
// a raft cluster of three. It compares the tpm method with a plugin that checks nothing
// (bench/null), with AppRole and with cert auth. For the tpm method, the challenge and the login
// together count as one login. Start reading at [MeasureSingleNode].
//
// The hosts have in-memory TPMs, so a login costs the client one signature, about 36 µs. Clients
// compute that signature for the null plugin too, which makes their own cost the same on both sides
// of the comparison.
package logins
