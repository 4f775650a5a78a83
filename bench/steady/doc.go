// SPDX-License-Identifier: Apache-2.0

// Package steady measures what a running fleet costs OpenBao: its check-ins, secrets, renewals and
// reports. Start reading at [Measure].
//
// Thousands of swtpm processes do not fit on one machine, so the hosts are simulated. They use the
// agent's OpenBao client and a TPM in memory. To keep the simulation honest, [TraceAgent] first records
// the requests of the real agent, and Measure fails if a simulated host sends different ones.
package steady
