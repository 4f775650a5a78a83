// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"errors"
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

func TestRefusedDirectoryStaysUnchanged(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	const file = "/srv/web/omen/web.crt"
	s := newSandbox(t, "web", x509.ExtKeyUsageServerAuth)
	s.item.Service = Service{Action: ActNone}
	must.OK(t, s.renew(s.newItemFor("a.test")))
	must.OK(t, s.renew(s.newItemFor("b.test")))
	must.OK(t, os.Chmod(file, 0o600))
	before := must.Get(os.Stat(file))(t)

	refusal := errors.New("refused")
	s.installer.CheckDirectory = func() error { return refusal }
	items := []Item{s.item}
	errs := map[string]error{"renew": s.renew(s.newItemFor("c.test"))}
	_, errs["repair"] = s.installer.Repair()
	_, errs["detach"] = s.installer.Detach()
	_, errs["uninstall"] = s.installer.Uninstall(t.Context(), items)
	errs["roll back"] = must.Get(Deliver(t.Context(), []Order{{Installer: s.installer, Items: items, Back: true}}, func(Stage) {}))(t)[0].Err
	for operation, err := range errs {
		if !errors.Is(err, refusal) {
			t.Errorf("%s: got %v", operation, err)
		}
	}
	must.Get(s.installer.Unseal(t.Context(), nil))(t)
	if after := must.Get(os.Stat(file))(t); !os.SameFile(before, after) || after.Mode() != before.Mode() {
		t.Errorf("%s has changed", file)
	}
}
