// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/x509"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/x509util"
)

// mergeVirtualRoots returns the stored roots and those of --virtual-roots, with each certificate once. effect
// describes the change for the plan, and is empty if the stored text can stay.
func (i *initializer) mergeVirtualRoots(storedText string) (text, effect string) {
	if i.opts.VirtualRoots == "" {
		return "", ""
	}
	given, err := pemutil.ParseCertificates([]byte(i.opts.VirtualRoots))
	i.Bao.WithErrorPrefix("read the file of --virtual-roots").Fail(err)
	var stored []*x509.Certificate
	if strings.TrimSpace(storedText) != "" {
		stored, err = pemutil.ParseCertificates([]byte(storedText))
		i.Bao.WithErrorPrefix("read virtual_roots in " + i.Bao.AuthPath + "/config").Fail(err)
	}
	var merged []*x509.Certificate
	for _, root := range slices.Concat(stored, given) {
		if !slices.ContainsFunc(merged, root.Equal) {
			merged = append(merged, root)
		}
	}
	switch {
	case len(x509util.Subtract(given, stored)) > 0:
		effect = "trust the TPMs of these virtual machines"
	case len(merged) < len(stored):
		effect = "remove duplicates from the CAs of virtual machines"
	}
	return x509util.EncodePEM(merged...), effect
}
