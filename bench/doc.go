// SPDX-License-Identifier: Apache-2.0

// Command bench measures Omen against real servers, and writes RESULTS.md and results.json.
//
// Start reading at groups.go, which lists the measurements, and metrics.go, which lists the metrics
// and their targets. Packages verification, logins, herd, steady and polling implement groups of
// measurements, and this package measures the agent. The plugin in null is the baseline for logins,
// load has the shared client and timing code, and proof creates the input for verification.
//
// Every ratio is the median over pairs that were measured alternately in one run. Absolute values
// apply only to the machine that RESULTS.md names for their run.
package main
