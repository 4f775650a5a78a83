// SPDX-License-Identifier: Apache-2.0

// Package settings tests that every key of fleet.toml has its documented effect.
//
// testsByKey has a test for each key in the schema, at each level at which the key is allowed. A
// test applies a value with omen on a real OpenBao, and observes the result on a host that runs
// omen-agent, or in a login of that host. Reading OpenBao's records does not count as observing a
// result.
//
// These tests need the tools from "make setup". Run them with "go test -tags long ./test/settings".
// Without the tag, the package checks that every key has a test, and applies a few random edits.
package settings
