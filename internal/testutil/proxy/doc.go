// SPDX-License-Identifier: Apache-2.0

// Package proxy puts a proxy between a program under test and a server that the test has started.
//
// [Relay] forwards TCP connections without looking into them. [Forward] returns an HTTP reverse
// proxy, which a test can wrap in its own handler and serve with [ServeTLS]. [FaultInjector] wraps a
// handler and fails chosen requests.
package proxy
