// SPDX-License-Identifier: Apache-2.0

// Package settings tests that every key of fleet.toml has its documented effect.
//
// Each key in the schema has a row for each level at which it is allowed. A row applies a value with
// omen on a real OpenBao, and observes the result on a host that runs omen-agent, or in a login of
// that host. OpenBao's records do not count as a result.
//
// The rows run with the build tag long. The check that no key lacks a row always runs.
package settings
