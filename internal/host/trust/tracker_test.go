// SPDX-License-Identifier: Apache-2.0

package trust

import (
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/issuer"
)

// A testPKI holds the certificates of one CA rotation.
type testPKI struct {
	oldRoot, oldIssuer, newRoot, newIssuer, cross, leaf, foreign *x509.Certificate
}

type chain = []*x509.Certificate

func newTestPKI(t *testing.T) *testPKI {
	t.Helper()
	oldRoot, oldKey := newCA(t, "old", nil, nil)
	newRoot, newKey := newCA(t, "new", nil, nil)
	sign := func(template *x509.Certificate, key any) *x509.Certificate {
		der := must.Get(x509.CreateCertificate(rand.Reader, template, oldRoot, key, oldKey))(t)
		return must.Get(x509.ParseCertificate(der))(t)
	}
	p := &testPKI{oldRoot: oldRoot, newRoot: newRoot}
	p.oldIssuer, _ = newCA(t, "old-issuer", oldRoot, oldKey)
	p.newIssuer, _ = newCA(t, "new-issuer", newRoot, newKey)
	foreignRoot, foreignKey := newCA(t, "foreign-root", nil, nil)
	p.foreign, _ = newCA(t, "foreign", foreignRoot, foreignKey)
	cross := *newRoot
	cross.SerialNumber = issuer.CrossSerial(newRoot)
	p.cross = sign(&cross, newRoot.PublicKey)
	p.leaf = sign(&x509.Certificate{SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "leaf"}}, foreignRoot.PublicKey)
	return p
}

func (p *testPKI) announced() chain { return chain{p.oldIssuer, p.newIssuer, p.newRoot, p.cross} }

func (p *testPKI) finished() chain { return chain{p.newIssuer, p.newRoot} }

// installedChain implements Agent for a host whose services present these certificates.
type installedChain chain

func (installedChain) WithStateLock(fn func()) error {
	fn()
	return nil
}

func (c installedChain) MayHaveInstalled(_ string, match func(*x509.Certificate) bool) bool {
	return slices.ContainsFunc(c, match)
}

// newTracker returns the tracker of a joined host that trusts the old root.
func (p *testPKI) newTracker(t *testing.T) *Tracker {
	t.Helper()
	dir := t.TempDir()
	c := &config.Config{PKI: config.PKI{Path: "pki", Anchor: filepath.Join(dir, joindoc.DirName, "root.pem")}}
	pin(t, c.PKI.Anchor, p.oldRoot)
	return &Tracker{Agent: installedChain{}, Config: c, StateDir: dir, Now: time.Now, Log: slog.New(slog.DiscardHandler)}
}

func pin(t *testing.T, path string, cas ...*x509.Certificate) {
	t.Helper()
	writeFile(t, path, string(issuer.EncodeCertificates(cas)))
}

func commonNames(cas chain) string {
	var names []string
	for _, ca := range cas {
		names = append(names, ca.Subject.CommonName)
	}
	return strings.Join(names, " ")
}

func pinnedNames(t *testing.T, path string) string {
	t.Helper()
	return commonNames(must.Get(readCAs(path, pemutil.ParseCertificates, ""))(t))
}

func TestFollowRemovesOldRootOnlyWhenSafe(t *testing.T) {
	p := newTestPKI(t)
	var tracker *Tracker
	var chains Chains
	var anchor string
	for name, tc := range map[string]struct {
		change func()
		want   string
	}{
		"finished":                       {func() {}, "new"},
		"cross certificate is installed": {func() { tracker.Agent = installedChain{p.cross} }, "new"},
		"old issuer is installed":        {func() { tracker.Agent = installedChain{p.oldIssuer} }, "old new"},
		"old root is in the chain":       {func() { chains["pki"] = append(p.finished(), p.oldRoot) }, "old new"},
		"foreign issuer":                 {func() { chains["pki"] = chain{p.foreign, p.newRoot} }, "old new"},
		"mount is gone":                  {func() { chains["pki"] = nil }, "old new"},
		"file verifies OpenBao":          {func() { tracker.Config.OpenBao.CAFile = anchor }, "old new"},
		"second mount is silent":         {func() { tracker.Config.Certificates = []config.Certificate{{Path: "other", Anchor: anchor}} }, "old new"},
		"record is unreadable":           {func() { makeUnreadable(t, filepath.Join(tracker.StateDir, RotationsFile)) }, "old new"},
		"retired list is unreadable":     {func() { makeUnreadable(t, filepath.Join(filepath.Dir(anchor), retiredRootsFile)) }, "old new"},
		"new root was unpinned": {func() {
			other, _ := newCA(t, "other", nil, nil)
			pin(t, anchor, p.oldRoot, other)
		}, "old other"},
		"old root was pinned again": {func() {
			must.OK(t, tracker.Follow(chains))
			pin(t, anchor, p.oldRoot, p.newRoot)
		}, "old new"},
		"rotation of another file": {func() {
			anchor += ".other"
			pin(t, anchor, p.oldRoot, p.newRoot)
			tracker.Config.Certificates = []config.Certificate{{Path: "pki", Anchor: anchor}}
		}, "old new"},
		"first write failed": {func() {
			list := filepath.Join(filepath.Dir(anchor), retiredRootsFile)
			makeUnreadable(t, list)
			must.OK(t, tracker.Follow(chains))
			must.OK(t, os.Remove(list))
		}, "new"},
		"announcement was paused": {func() { must.OK(t, tracker.Follow(Chains{"pki": {p.oldIssuer}})) }, "new"},
	} {
		tracker = p.newTracker(t)
		anchor = tracker.Config.PKI.Anchor
		must.OK(t, tracker.Follow(Chains{"pki": p.announced()}))
		chains = Chains{"pki": p.finished()}
		tc.change()
		err := tracker.Follow(chains)
		if got := pinnedNames(t, anchor); got != tc.want {
			t.Errorf("%s: pinned %q, want %q: %v", name, got, tc.want, err)
		}
	}
}

func TestNewRootIsPinnedOnlyAfterItIsRecorded(t *testing.T) {
	p := newTestPKI(t)
	for _, damage := range []func(*testing.T, string){blockWrites, makeUnreadable} {
		tracker := p.newTracker(t)
		damage(t, filepath.Join(tracker.StateDir, RotationsFile))
		err := tracker.Follow(Chains{"pki": p.announced()})
		if got := pinnedNames(t, tracker.Config.PKI.Anchor); got != "old" || err == nil {
			t.Errorf("pinned %q: %v", got, err)
		}
	}
}

func TestRotationIsForgottenOnlyWhenOver(t *testing.T) {
	p := newTestPKI(t)
	for name, tc := range map[string]struct {
		pinned   chain
		chains   Chains
		wantKept bool
	}{
		"withdrawn":       {chain{p.oldRoot}, Chains{"pki": {p.oldIssuer}}, false},
		"no response":     {chain{p.oldRoot}, Chains{}, true},
		"damaged CA file": {nil, Chains{"pki": p.finished()}, true},
		"grace period":    {chain{p.newRoot}, Chains{"pki": p.finished()}, true},
	} {
		tracker := p.newTracker(t)
		must.OK(t, tracker.Follow(Chains{"pki": p.announced()}))
		anchor := tracker.Config.PKI.Anchor
		pin(t, anchor, tc.pinned...)
		before := must.Get(os.Stat(anchor))(t)
		err := tracker.Follow(tc.chains)
		if kept := statedir.MayExist(filepath.Join(tracker.StateDir, RotationsFile)); kept != tc.wantKept {
			t.Errorf("%s: the record is kept: %t, %v", name, kept, err)
		}
		if after := must.Get(os.Stat(anchor))(t); !os.SameFile(before, after) {
			t.Errorf("%s: the CA file was rewritten", name)
		}
	}
}

func TestOnlyIntermediatesOfPinnedRootsAreTrusted(t *testing.T) {
	p := newTestPKI(t)
	tracker := p.newTracker(t)
	bundle := filepath.Join(tracker.StateDir, "servers.pem")
	tracker.Config.Keylime.ServerCA = bundle
	pin(t, bundle, p.oldRoot)
	offered := append(p.announced(), p.foreign, p.leaf, p.oldRoot)
	for range 2 {
		must.OK(t, tracker.Follow(Chains{"pki": offered}))
	}
	r := tracker.rotations()[0]
	tenant := Snapshot{serverCA: chain{p.oldRoot, p.newRoot}}
	tenant.addServerIntermediates(offered)
	for name, tc := range map[string]struct{ got, want string }{
		"anchor":     {pinnedNames(t, tracker.Config.PKI.Anchor), "old new"},
		"bundle":     {pinnedNames(t, bundle), "old new new-issuer"},
		"tenant":     {commonNames(tenant.serverCA), "old new new-issuer old-issuer"},
		"both roots": {commonNames(r.activeIntermediates(chain{p.oldRoot, p.newRoot})), "old-issuer new-issuer"},
		"old root":   {commonNames(r.activeIntermediates(chain{p.oldRoot})), ""},
		"new root":   {commonNames(r.activeIntermediates(chain{p.newRoot})), ""},
	} {
		if tc.got != tc.want {
			t.Errorf("%s: got %q, want %q", name, tc.got, tc.want)
		}
	}
}

func TestCrossCertificateIsServedOnlyWhileUseful(t *testing.T) {
	p := newTestPKI(t)
	now := time.Now()
	for name, tc := range map[string]struct {
		file          string
		root          *x509.Certificate
		now, finished time.Time
		want          bool
	}{
		"in progress":      {"root.pem", p.newRoot, now, time.Time{}, true},
		"just finished":    {"root.pem", p.newRoot, now, now, true},
		"long finished":    {"root.pem", p.newRoot, now, now.Add(-CrossCertificateGrace), false},
		"old root expired": {"root.pem", p.newRoot, p.oldRoot.NotAfter, time.Time{}, false},
		"old chain":        {"root.pem", p.oldRoot, now, time.Time{}, false},
		"other file":       {"other.pem", p.newRoot, now, time.Time{}, false},
	} {
		s := Snapshot{rotations: []*rotation{{File: "root.pem", Old: storedCA{p.oldRoot}, New: storedCA{p.newRoot}, Cross: storedCA{p.cross}, Finished: tc.finished}}}
		if got := s.CrossCertificate(tc.file, &issuer.Issued{Authorities: chain{tc.root}}, tc.now) != nil; got != tc.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestPollKeepsOldRootForUnreadableMount(t *testing.T) {
	const noRoute = `{"errors": ["no handler for route"]}`
	p := newTestPKI(t)
	for name, tc := range map[string]struct {
		status         int
		body           string
		hasCertificate bool
		want           string
	}{
		"unused mount is missing": {http.StatusNotFound, noRoute, false, "new"},
		"used mount is missing":   {http.StatusNotFound, noRoute, true, "old new"},
		"proxy hides the mount":   {http.StatusNotFound, "<html>Not Found</html>", false, "old new"},
		"mount fails":             {http.StatusInternalServerError, `{"errors": ["internal error"]}`, false, "old new"},
	} {
		var published atomic.Value
		server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/v1/pki/ca_chain" {
				w.WriteHeader(tc.status)
				io.WriteString(w, tc.body)
				return
			}
			w.Write(issuer.EncodeCertificates(published.Load().(chain)))
		}))
		t.Cleanup(server.Close)
		tracker := p.newTracker(t)
		caFile := filepath.Join(tracker.StateDir, "listener.pem")
		pin(t, caFile, server.Certificate())
		tracker.Client = must.Get(bao.New(bao.Config{Addresses: []string{server.URL}, CAFile: caFile, AuthPath: "auth/tpm"}))(t)
		t.Cleanup(tracker.Client.Close)
		c := tracker.Config
		c.Keylime = config.Keylime{ClientCA: c.PKI.Anchor, ClientPath: "clients"}
		if tc.hasCertificate {
			c.Certificates = []config.Certificate{{Path: "clients", Anchor: c.PKI.Anchor}}
		}
		for _, cas := range []chain{p.announced(), p.finished()} {
			published.Store(cas)
			must.OK(t, tracker.Poll(t.Context()))
		}
		if got := pinnedNames(t, c.PKI.Anchor); got != tc.want {
			t.Errorf("%s: pinned %q, want %q", name, got, tc.want)
		}
	}
}

func TestServerChainIsCachedOnlyOnTenantOnlyHost(t *testing.T) {
	p := newTestPKI(t)
	for name, change := range map[string]func(*config.Config){
		"tenant only":  func(*config.Config) {},
		"server":       func(c *config.Config) { c.Certificates = append(c.Certificates, verifierCert("")) },
		"server_ca":    func(c *config.Config) { c.Keylime.ServerCA = "servers.pem" },
		"no anchor":    func(c *config.Config) { c.PKI.Anchor = "" },
		"no tenant":    func(c *config.Config) { c.Certificates[0].Profile = config.General },
		"other mount":  func(c *config.Config) { c.Certificates[0].Path = "other" },
		"shared mount": func(c *config.Config) { c.PKI.Path = "clients" },
	} {
		tracker := p.newTracker(t)
		c := tracker.Config
		c.Keylime.ClientPath = "clients"
		c.Certificates = []config.Certificate{{Profile: keylime.Tenant, Path: "clients"}, {Profile: config.General, ForUsage: config.UsageServer}}
		change(c)
		for _, want := range []bool{name == "tenant only", false} {
			if changed := must.Get(tracker.CacheServerChain(Chains{c.PKI.Path: p.finished()}))(t); changed != want {
				t.Errorf("%s: the cache has changed: %t", name, changed)
			}
		}
	}
}

func TestRootsAreRetiredOnlyInJoinDirectory(t *testing.T) {
	p := newTestPKI(t)
	for name, want := range map[string]int{joindoc.DirName: 2, "certs": 0} {
		dir := filepath.Join(t.TempDir(), name)
		must.OK(t, os.Mkdir(dir, 0o755))
		must.OK(t, RetireRoots(dir, chain{p.oldRoot}))
		must.OK(t, RetireRoots(dir, chain{p.newRoot, p.newRoot}))
		blockWrites(t, filepath.Join(dir, retiredRootsFile))
		must.OK(t, RetireRoots(dir, chain{p.oldRoot}))
		if got := must.Get(RetiredRoots(dir))(t); len(got) != want {
			t.Errorf("%s: retired %q, want %d roots", name, got, want)
		}
	}
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must.OK(t, os.WriteFile(path, []byte(text), 0o644))
}

// makeUnreadable replaces a file with a symlink loop, which even root cannot open.
func makeUnreadable(t *testing.T, path string) {
	t.Helper()
	must.OK(t, os.RemoveAll(path))
	must.OK(t, os.Symlink(filepath.Base(path), path))
}

// blockWrites puts a directory in place of the temporary file through which path is replaced.
func blockWrites(t *testing.T, path string) {
	t.Helper()
	dir, name := filepath.Split(path)
	must.OK(t, os.MkdirAll(fmt.Sprintf("%s.%s.new-%d/obstacle", dir, name, os.Getpid()), 0o755))
}

func TestEachFileAndPairOfRootsHasItsOwnRotation(t *testing.T) {
	p := newTestPKI(t)
	for name, tc := range map[string]struct {
		change func(*rotation)
		want   int
	}{
		"same":           {func(*rotation) {}, 1},
		"other file":     {func(r *rotation) { r.File = "other.pem" }, 2},
		"other old root": {func(r *rotation) { r.Old = storedCA{p.foreign} }, 2},
		"other new root": {func(r *rotation) { r.New = storedCA{p.foreign} }, 2},
	} {
		recorded := &rotation{File: "root.pem", Old: storedCA{p.oldRoot}, New: storedCA{p.newRoot}}
		tc.change(recorded)
		u := &updater{tracker: &Tracker{Now: time.Now}, chains: Chains{"pki": p.announced()}, rotations: []*rotation{recorded}}
		u.recordAnnouncedRotations(rootFile{path: "root.pem", mounts: []string{"pki"}}, chain{p.oldRoot})
		if len(u.rotations) != tc.want {
			t.Errorf("%s: got %d rotations, want %d", name, len(u.rotations), tc.want)
		}
	}
}

func TestRotationOfUnconfiguredFileIsIgnored(t *testing.T) {
	p := newTestPKI(t)
	tracker := p.newTracker(t)
	must.OK(t, tracker.Follow(Chains{"pki": p.announced()}))
	blockWrites(t, filepath.Join(tracker.StateDir, RotationsFile))
	must.OK(t, tracker.Follow(Chains{"pki": p.announced()})) // an unchanged record is not rewritten
	tracker.Config.PKI.Anchor += ".other"
	if len(tracker.rotations()) > 0 {
		t.Error("the rotation is still in effect")
	}
}

func TestGracePeriodStartsOnceAndEnds(t *testing.T) {
	p := newTestPKI(t)
	tracker := p.newTracker(t)
	must.OK(t, tracker.Follow(Chains{"pki": p.announced()}))
	start := time.Now()
	for _, elapsed := range []time.Duration{0, CrossCertificateGrace / 2, CrossCertificateGrace + time.Minute} {
		tracker.Now = func() time.Time { return start.Add(elapsed) }
		must.OK(t, tracker.Follow(Chains{"pki": p.finished()}))
		if kept := statedir.MayExist(filepath.Join(tracker.StateDir, RotationsFile)); kept != (elapsed < CrossCertificateGrace) {
			t.Errorf("after %s, the record is kept: %t", elapsed, kept)
		}
	}
}

func TestRotationIsKeptWhileAnnouncedOrPinned(t *testing.T) {
	p := newTestPKI(t)
	r := &rotation{File: "root.pem", Mount: "pki", Old: storedCA{p.oldRoot}, New: storedCA{p.newRoot}}
	for name, tc := range map[string]struct {
		announced []*rotation
		pinned    chain
		want      int
	}{
		"withdrawn": {nil, chain{p.oldRoot}, 0},
		"announced": {[]*rotation{r}, chain{p.oldRoot}, 1},
		"pinned":    {nil, chain{p.oldRoot, p.newRoot}, 1},
	} {
		u := &updater{tracker: p.newTracker(t), chains: Chains{"pki": nil}, rotations: []*rotation{r}}
		u.updateRotations(rootFile{path: r.File}, tc.announced, tc.pinned, tc.pinned, nil)
		if len(u.rotations) != tc.want {
			t.Errorf("%s: got %d rotations, want %d", name, len(u.rotations), tc.want)
		}
	}
}
