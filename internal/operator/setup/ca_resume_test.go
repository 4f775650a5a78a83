// SPDX-License-Identifier: Apache-2.0

package setup

import "testing"

func TestRotationResumesWithDomainsOfNewRoot(t *testing.T) {
	rotationCases{
		"no flag":      {nil, crossSigns, ""},
		"same domain":  {func(f *rotationFixture) { f.opts.Domains = []string{"a.example.test"} }, crossSigns, ""},
		"other domain": {func(f *rotationFixture) { f.opts.Domains = []string{"b.example.test"} }, "already exists", ""},
	}.run(t, func(f *rotationFixture) {
		f.useRoot(limitedTo("example.test"))
		f.next = f.newCA("Root 2", nil, limitedTo("a.example.test"))
		f.store("pki_root/next", f.next)
		f.document.PKI.Root = f.root.pem() + f.next.pem()
	})
}

func TestInterruptedSwitchDoesNotWaitForHosts(t *testing.T) {
	rotationCases{
		"old root is still the default": {func(f *rotationFixture) {
			f.issuers["pki_root/root"].Default = true
			f.issuers["pki_root/next"].Default = false
		}, "pki_root/config/issuers default=next\n", "bao delete"},
	}.run(t, announceNextRoot, switchIssuers, addLaggingHost)
}
