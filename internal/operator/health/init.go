// SPDX-License-Identifier: Apache-2.0

package health

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/shared/joindoc"
)

// withholdRiskyInit moves "omen init" from each finding's command into its hint, unless that command is known
// to keep the fleet's roots. Whatever it is run for, it also creates every CA that is missing.
func (c *checker) withholdRiskyInit() {
	if c.current.Digest != "" && !slices.ContainsFunc(c.current.PKIMounts(), c.initMayReplaceRoot) {
		return
	}
	for _, f := range c.findings {
		if f.Command == runline.Init().String() || f.Command == runline.InitAndApply().String() {
			condition := `Only if the fleet's PKI mounts have their CAs, run "` + f.Command + `".`
			f.withHint(strings.TrimSpace(f.Hint + "\n" + condition)).withCommand(runline.ShowMounts())
		}
	}
}

// initMayReplaceRoot reports whether a mount could have another root after "omen init".
func (c *checker) initMayReplaceRoot(mount *joindoc.Mount) bool {
	if !slices.Contains(c.Mounts, mount.Path) || c.Issuers[mount.Path].Err != nil {
		return true
	}
	if signer := c.Signer(mount.Path); signer != nil {
		return len(mount.RootsForChain(signer.Chain)) == 0
	}
	root := c.Signer(setup.RootMountOf(mount.Path)) // would sign the new intermediate CA
	return root == nil || !slices.ContainsFunc(mount.Roots(), root.Certificate().Equal)
}
