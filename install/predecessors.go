// SPDX-License-Identifier: Apache-2.0

package install

import "crypto/x509"

// Predecessors returns the earlier issues of a certificate that omen-agent has installed and still stores.
// That is usually one. It changes nothing and takes no lock.
func (i *Installer) Predecessors(certificate string) (leaves []*x509.Certificate, err error) {
	hs := newHostState(i)
	defer hs.close()
	if err := hs.readInstalled(); err != nil {
		return nil, err
	}
	snapshots, err := loadManagedGenerations(hs)
	for _, snap := range snapshots {
		leaf := snap.leaf(certificate)
		if leaf != nil && snap.number < hs.current.number && !hs.current.containsLeaf(leaf) {
			leaves = append(leaves, leaf)
		}
	}
	return leaves, err
}
