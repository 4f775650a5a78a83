// SPDX-License-Identifier: Apache-2.0

// Package config loads and validates agent.toml, the configuration file of omen-agent.
//
// Start with [Load] in load.go. It decodes the file into a [Config], applies defaults, expands
// program profiles such as "nginx" (program.go), and validates the result (check.go). It returns
// the first problem as an [Error] with a file name, a line number and a hint. [LoadPartial], [Read]
// and [ParseDraft] serve callers that must work with an incomplete configuration.
//
// The package rejects any file that a user other than root could have written. It never reads the
// secret files that the configuration refers to; the code that uses a secret reads it. It also does
// not read environment variables, modify files or use the network.
package config
