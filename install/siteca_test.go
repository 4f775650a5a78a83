// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"maps"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/errhint"
)

const webCAFile = "etc/web/omen/ca.crt"

func TestFirstInstallationKeepsCAFileWithOtherCA(t *testing.T) {
	devices := string(testca.NewRootOnly(t, "devices").RootPEM)
	for name, tc := range map[string]struct {
		content func(fleet *testca.CA) string
		want    string // in the error; "" if the file is replaced
	}{
		"fleet's chain":     {func(ca *testca.CA) string { return string(ca.Bundle()) }, ""},
		"fleet's root":      {func(ca *testca.CA) string { return string(ca.RootPEM) }, ""},
		"no CA":             {func(*testca.CA) string { return "# to do\n" }, ""},
		"other CA":          {func(*testca.CA) string { return devices }, "devices"},
		"both":              {func(ca *testca.CA) string { return string(ca.Bundle()) + devices }, "devices"},
		"same name":         {func(*testca.CA) string { return string(testca.New(t, "book").RootPEM) }, "book"},
		"not PEM":           {func(*testca.CA) string { return "\x30\x82" }, "may have a CA"},
		"OpenSSL's variant": {func(*testca.CA) string { return strings.ReplaceAll(devices, "CERTIFICATE", "TRUSTED CERTIFICATE") }, "may have a CA"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			h.write(webCAFile, tc.content(h.ca), 0o644)
			before := h.snapshot("etc/web")
			err := h.renew(h.webItem())
			if tc.want == "" {
				must.OK(t, err)
				return
			}
			if !errors.Is(err, ErrNotAdoptable) || !strings.Contains(err.Error(), "/"+webCAFile) || !strings.Contains(err.Error(), tc.want) || errhint.Of(err) != siteCAHint {
				t.Fatalf("got %v, with the hint %q", err, errhint.Of(err))
			}
			if _, err := h.installer.Current(); !errors.Is(err, ErrNotInstalled) || !maps.Equal(before, h.snapshot("etc/web")) {
				t.Errorf("the refused installation has changed something: %v", err)
			}
			must.OK(t, os.Rename(h.path(webCAFile), h.path("etc/web/omen/devices.crt")))
			must.OK(t, h.renew(h.webItem()))
		})
	}
}

// The failed installation has adopted the directory, but the site's files are still in use.
func TestCAFileIsCheckedAgainAfterFailedFirstInstallation(t *testing.T) {
	h := newTestHost(t)
	h.write(webCAFile, string(h.ca.RootPEM), 0o644)
	failing := h.webItem()
	failing.Service = Service{Action: ActReload, Reload: []string{"/bin/false"}}
	if d := h.deliver(Order{Installer: h.installer, Items: []Item{failing}}); !d.RolledBack {
		t.Fatalf("got %+v", d)
	}
	h.write(webCAFile, string(testca.New(t, "devices").RootPEM), 0o644)
	if err := h.renew(h.webItem()); !errors.Is(err, ErrNotAdoptable) {
		t.Errorf("got %v", err)
	}
	must.OK(t, os.Remove(h.path(webCAFile)))
	must.OK(t, os.Symlink("/etc/ssl/devices.crt", h.path(webCAFile)))
	if err := h.renew(h.webItem()); !errors.Is(err, errUnknownCAs) {
		t.Errorf("with a symlink: got %v", err)
	}
}

func TestOwnCAFileDoesNotBlockNewCA(t *testing.T) {
	for _, losesStore := range []bool{false, true} {
		h := newTestHost(t)
		must.OK(t, h.renew(withSealedKey(h.webItem())))
		if losesStore {
			must.OK(t, os.RemoveAll(h.path(DefaultStateDir)))
		}
		h.ca = testca.New(t, "next")
		must.OK(t, h.renew(withSealedKey(h.webItem())))
	}
}

func TestKeylimeMigrationReplacesOtherCA(t *testing.T) {
	h := newTestHost(t)
	h.write("etc/keylime/certs/ca.crt", string(testca.New(t, "by hand").RootPEM), 0o644)
	h.write(keylimeLiveDir+"/ca.crt", h.read("etc/keylime/certs/ca.crt"), 0o644) // as after an interrupted adoption
	must.OK(t, h.renew(h.item("tenant", "keylime-tenant")))
	if got := h.read(keylimeLiveDir + "/ca.crt"); got != string(h.ca.Bundle()) {
		t.Errorf("ca.crt is:\n%s", got)
	}
}
