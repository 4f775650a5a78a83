// SPDX-License-Identifier: Apache-2.0

// Package steady measures the load that a running fleet puts on OpenBao with its check-ins,
// secrets, renewals and reports. Start reading at [Measure].
//
// Thousands of swtpm processes do not fit on one machine, so the hosts are simulated. They use the
// agent's OpenBao client and a TPM in memory. To keep the simulation accurate, [TraceAgent] first
// records the requests of the real agent, and Measure fails if a simulated host sends different
// requests.
package steady
