// SPDX-License-Identifier: Apache-2.0

// Package truststore has a Debian add the fleet's roots to its trust store, follow them to their
// successors, and remove them. The agent runs in the sandbox of its unit, and curl is the judge.
package truststore
