// SPDX-License-Identifier: Apache-2.0

package testnet

// BaoCAFile is the path, on every host, of the CA that issued OpenBao's TLS certificate. This CA is
// separate from OpenBao's own PKI, because that PKI does not exist yet when the listener starts.
const BaoCAFile = "/etc/omen-agent/openbao-ca.pem"
