// SPDX-License-Identifier: Apache-2.0

// Command bench measures Omen against real servers, and writes RESULTS.md and results.json.
//
// Start reading at groups.go, which lists the measurements, and figures.go, which lists the figures and
// their targets. Packages verification, logins, herd, steady and polling each measure one group; this
// package measures the agent. The plugin in null is the baseline for logins, load has the shared
// client and timing code, and proof creates the input for verification.
//
// Every ratio is the median of pairs that were measured in turn in one run. Absolute figures apply only
// to the machine that RESULTS.md names.
package main
