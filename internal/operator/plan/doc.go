// SPDX-License-Identifier: Apache-2.0

// Package plan holds the steps of a command, which the caller can show and then execute.
package plan
