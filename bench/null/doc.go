// SPDX-License-Identifier: Apache-2.0

// Command null is an auth plugin that checks nothing. It is the benchmark's baseline: the cost of a
// login in OpenBao without the TPM auth method's own work. It is served by the same code as that
// method, handles the same operations, and returns responses and batch tokens of the same size.
//
// It issues a token to every client, so it must run only in the benchmark's servers on 127.0.0.1.
package main
