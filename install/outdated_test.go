// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"errors"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/x509util"
)

// In each case, nginx keeps presenting an expired certificate through three renewals, because its hook has
// no effect. omen-agent retries only for an expired predecessor.
func TestExpiredCertificateIsPredecessorOnlyIfServiceReadsManagedFiles(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	const site, managedFile, ownFile = "wiki.apps.test", "/srv/web/omen/web.pem", "/srv/web/own.pem"
	for name, tc := range map[string]struct {
		file                    string // from which nginx reads the certificate
		isInstalled, hasOtherCA bool
		want                    bool
	}{
		"installed by omen-agent":            {file: managedFile, isInstalled: true, want: true},
		"installed before a CA rotation":     {file: managedFile, isInstalled: true, hasOtherCA: true, want: true},
		"taken over":                         {file: managedFile, hasOtherCA: true, want: true},
		"the site's own":                     {file: ownFile, hasOtherCA: true},
		"the site's own from the fleet's CA": {file: ownFile},
	} {
		t.Run(name, func(t *testing.T) {
			nginx := requireExecutable(t, "nginx", "apt-get install nginx-light")
			s := newSandbox(t, "web", x509.ExtKeyUsageServerAuth)
			s.mkdir("/srv/web/tmp", 0o700)
			s.write("/srv/web/nginx.conf", strings.ReplaceAll(nginxConfig, managedFile, tc.file))
			s.write("/srv/hook", "true")
			s.item.Files = Files{Combined: "web.pem"}
			s.item.Service = Service{Action: ActReload, Probe: "127.0.0.1:8443", Reload: []string{"/bin/sh", "/srv/hook"}}
			s.installer.Outage = time.Second

			ca := s.ca
			if tc.hasOtherCA {
				ca = testca.New(t, "other")
			}
			expiry := time.Now().Add(5 * time.Second)
			old := s.item
			old.CA = ca.RootPEM
			old.Chain, old.Key = ca.Issue(t, testca.LeafOptions{Name: site, Usages: testca.ServerUsage(), NotAfter: expiry})
			if tc.isInstalled {
				must.OK(t, s.renew(old))
			} else {
				s.mkdir("/srv/web/omen", 0o755)
				s.write(tc.file, string(old.Chain)+string(old.Key))
			}
			s.start(nginx, "-c", "/srv/web/nginx.conf", "-e", "/srv/web/error.log")
			s.waitForFile("/srv/web/nginx.pid")
			if tc.isInstalled {
				must.Get(s.installer.ProbeServices(t.Context(), []Item{old}))(t)
			}
			wait.For(t, time.Minute, "the expiry", func() bool { return time.Now().After(expiry) })

			for renewal := range 3 {
				deliverItem(t, s.installer, s.newItemFor(site))
				err := must.Get(s.installer.CheckPorts(t.Context(), []Item{s.item}))(t)[0].Err
				if !errors.As(err, new(x509.CertificateInvalidError)) || errors.As(err, new(x509util.ExpiredPredecessorError)) != tc.want {
					t.Fatalf("after renewal %d: %v", renewal+1, err)
				}
			}
		})
	}
}
