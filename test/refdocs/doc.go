// SPDX-License-Identifier: Apache-2.0

// Package refdocs generates the pages in docs/reference that describe agent.toml, fleet.toml, the
// profiles, errors and metrics. Start reading at [Generate]. "make docs" writes the
// pages, and package doclint fails if they are stale.
//
// Each page has a template in the directory pages, which holds its introduction, notes and
// examples. The descriptions of individual items come from these sources:
//
//   - keys of agent.toml: the field comments in internal/shared/config
//   - keys of fleet.toml: internal/operator/fleet/keys.go
//   - profiles: the files in internal/shared/program/data, with their first comment
//   - exit codes: exitCodeEntries in each program's manual.go
//   - metrics and journal events: their declarations in internal/host
//   - alerts: the comments in dist/prometheus/omen.rules.yml
//   - causes and fixes of errors, and the conditions of alarms: descriptions.toml, which keeps
//     these long descriptions out of the programs
//
// An item without a description is an error.
package refdocs
