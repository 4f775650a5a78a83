// SPDX-License-Identifier: Apache-2.0

// Package pkirole says which names a PKI role of OpenBao signs. Hosts and operators share it.
//
// It takes what OpenBao answered and sends no request. It is no second guard: OpenBao decides.
package pkirole
