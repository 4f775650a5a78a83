// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"

	"funlab.casa/omen/internal/shared/joindoc"
)

// JoinRole is the auth role that [Network.StoreJoinDocument] creates. Hosts that log in with it
// wait for approval.
const JoinRole = "fleet"

// StoreJoinDocument stores a join document in OpenBao and returns its SHA-256. The document lists
// ca as the CA of OpenBao's TLS certificate. If ca is nil, the document lists the listener's real
// CA.
func (n *Network) StoreJoinDocument(ctx context.Context, ca []byte) (digest string, err error) {
	if ca == nil {
		ca = n.listenerCA.PEM()
	}
	text, err := joindoc.Document{
		Addresses: []string{BaoAddress}, AuthPath: "auth/tpm", Role: JoinRole, ServerCA: string(ca),
		PKI:            joindoc.Mount{Path: "pki_int", Root: string(n.rootPEM)},
		KeylimeClients: &joindoc.Mount{Path: ClientCAMount, Root: string(n.clientsPEM)},
	}.Encode()
	if err != nil {
		return "", err
	}
	for path, data := range map[string]map[string]any{
		"auth/tpm/role/" + JoinRole: {
			"way_in": "pending", "ek_classes": "virtual", "pcrs": "0,1,2,3,4,5,6,7", "token_no_default_policy": true,
		},
		"auth/tpm/join-document": {"document": string(text)},
	} {
		if _, err := n.Bao.Write(ctx, path, data); err != nil {
			return "", err
		}
	}
	return joindoc.Digest(text), nil
}
