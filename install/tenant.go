// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/probe"
)

// AsTenant calls ask with clients of Keylime's verifier and registrar, which present the tenant's
// certificate as it is installed now. It changes nothing and takes no lock.
func (i *Installer) AsTenant(ctx context.Context, items []Item, ask func(verifier, registrar *probe.Client) error) error {
	f := newFound(i)
	defer f.close()
	if err := examine(ctx, f, items); err != nil {
		return f.site.explainDisk(err)
	}
	tenant := memberOf(f.members, keylime.Tenant)
	if tenant == nil {
		return errors.New("this host has no certificate of Keylime's tenant")
	}
	w, err := newWatch(ctx, f, tenant)
	if err != nil {
		return err
	}
	return ask(w.verifier, w.registrar)
}
