// SPDX-License-Identifier: Apache-2.0

// Package quickstart is the first hour of an operator: three fresh machines with a real
// systemd, one with an OpenBao that runs, two with nginx, and what the README says typed on
// the first of them until both others serve their certificates. It counts what a person had
// to type. A second test has one machine run
// OpenBao and Keylime. Others start without OpenBao and follow its setup page, or use the
// example agent.toml. They run with make test-long.
//
// The tests with the build tag keylimeagent use the same machines with Keylime's Rust agents. They
// take fresh hosts to attested in pull and push mode, and follow the migration guide. They run
// with make test-keylime-agent.
package quickstart
