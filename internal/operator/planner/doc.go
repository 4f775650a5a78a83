// SPDX-License-Identifier: Apache-2.0

// Package planner compares a fleet file with the state of OpenBao, and plans the steps that make OpenBao
// and the hosts match the file.
//
// Start with [Step] and [Phase], and then read planHost. [Compare] takes the file and the [Observed] state,
// and returns a [Diff] with one list of steps for each host. The plan's text, its JSON, its bao commands,
// its execution and the report after a failure all come from those lists. Compare also checks what the
// hosts have reported, and records each mismatch as a [Drift].
//
// One rule decides what runs before any host is contacted: each PKI role and policy that a host can use is
// narrowed to what the host has both now and afterwards. See narrowRole and narrowPolicy.
//
// A host's report may cause a warning or a drift, but never an error, which would stop the plan for all hosts.
//
// The package performs no I/O. Package snapshot reads the state, and package rollout runs the steps.
package planner
