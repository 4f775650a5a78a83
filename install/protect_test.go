// SPDX-License-Identifier: Apache-2.0

package install

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/sitefile"
)

const siteContent = "the site's content"

// copies returns the contents of the kept copies, and checks that only root can read them.
func (h *testHost) copies() (contents []string) {
	h.t.Helper()
	for _, file := range must.Get(sitefile.List(h.root, DefaultStateDir))(h.t) {
		if mode := must.Get(os.Lstat(file))(h.t).Mode(); mode != 0o600 {
			h.t.Errorf("%s has the mode %v", file, mode)
		}
		contents = append(contents, string(must.Get(os.ReadFile(file))(h.t)))
	}
	return contents
}

func (h *testHost) checkCopies(want ...string) {
	h.t.Helper()
	if got := h.copies(); !slices.Equal(got, want) {
		h.t.Errorf("got the copies %q, want %q", got, want)
	}
}

func (h *testHost) checkContent(name, want string) {
	h.t.Helper()
	if got := h.read(name); got != want {
		h.t.Errorf("%s has %q, want %q", name, got, want)
	}
}

// replace puts a new file in place of any entry, without following a symlink.
func (h *testHost) replace(name, content string) {
	h.t.Helper()
	h.write(name+".tmp", content, 0o600)
	must.OK(h.t, os.Rename(h.path(name+".tmp"), h.path(name)))
}

func (h *testHost) renewWithFailingHook(script string) {
	h.t.Helper()
	item := h.webItem()
	item.Service = Service{Action: ActReload, Reload: []string{"/bin/sh", "-c", script + "; exit 1"}}
	if err := h.renew(item); err == nil || !strings.Contains(err.Error(), "exit status 1") {
		h.t.Fatalf("want a failed hook, got %v", err)
	}
}

func (h *testHost) mustUninstall(items ...Item) {
	h.t.Helper()
	must.Get(h.installer.Uninstall(h.t.Context(), items))(h.t)
}

func TestForeignContentSurvives(t *testing.T) {
	for _, name := range []string{"web.key", "web.crt", "ca.crt"} {
		for _, hasOriginal := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/", hasOriginal), func(t *testing.T) {
				h := newTestHost(t)
				file := webLiveDir + name
				wantCopies := []string{siteContent}
				if hasOriginal {
					h.write(file, "before Omen", 0o600)
					wantCopies = append(wantCopies, "before Omen")
				}
				must.OK(t, h.renew(h.webItem()))
				must.OK(t, h.renew(h.webItem()))
				h.checkCopies()

				h.replace(file, siteContent)
				h.renewWithFailingHook("true")
				h.checkContent(file, siteContent)
				must.OK(t, h.renew(h.webItem()))
				h.checkCopies(siteContent)

				h.replace(file, "later")
				h.mustUninstall(h.webItem())
				h.checkContent(file, "later")
				h.checkCopies(wantCopies...)
			})
		}
	}
}

func TestRollbackCopiesFileWrittenDuringChange(t *testing.T) {
	h := newAdoptedHost(t)
	h.renewWithFailingHook("cd " + h.path(webLiveDir) + " && mkdir once && printf during >ca.crt")
	h.checkCopies("during")
}

func TestDroppedNameKeepsForeignFile(t *testing.T) {
	h := newTestHost(t)
	item := h.webItem()
	item.Files.Combined = "both.pem"
	must.OK(t, h.renew(item))
	h.replace(webLiveDir+"both.pem", siteContent)
	must.OK(t, h.renew(h.webItem()))
	h.checkContent(webLiveDir+"both.pem", siteContent)
}

// Only Keylime's directory gets an original file back under a name that a renewal drops.
func TestDroppedNameDoesNotRestoreOriginalKey(t *testing.T) {
	h := newTestHost(t)
	h.write(webLiveDir+"both.pem", originalKey, 0o600)
	item := h.webItem()
	item.Files.Combined = "both.pem"
	must.OK(t, h.renew(item))
	must.OK(t, h.renew(h.webItem()))
	h.checkExists(webLiveDir+"both.pem", false)
}

// Every user can enter Keylime's live directory, so an original file has a stricter mode there.
func TestRollbackRestoresModeOfOtherOriginalFile(t *testing.T) {
	h := newTestHost(t)
	h.writeUsableManualSetup()
	h.write("etc/keylime/certs/notes.txt", "notes", 0o600)
	must.OK(t, os.Chmod(h.path("etc/keylime/certs/notes.txt"), 0o664))
	const notes = keylimeLiveDir + "/notes.txt"
	must.OK(t, h.renew(h.allItems()...))
	if mode, _ := h.modeAndOwner(notes); mode != 0o644 {
		t.Errorf("beside the managed files: mode %o", mode)
	}
	must.OK(t, h.installPrevious(h.allItems()...))
	if mode, _ := h.modeAndOwner(notes); mode != 0o664 {
		t.Errorf("after the rollback: mode %o", mode)
	}
	must.OK(t, h.renew(h.allItems()...))
	if mode, _ := h.modeAndOwner(notes); mode != 0o644 {
		t.Errorf("after the next renewal: mode %o", mode)
	}
}

func TestNotesNameEachReplacedFile(t *testing.T) {
	h := newTestHost(t)
	for _, name := range []string{"web.key", "ca.crt"} { // before and after the first installation
		h.replace(webLiveDir+name, siteContent)
		ctx, notes := sitefile.Collect(t.Context())
		must.Get(Deliver(ctx, []Order{{Installer: h.installer, Items: []Item{h.webItem()}}}, func(Stage) {}))(t)
		if len(notes.Lines) != 1 || !strings.Contains(notes.Lines[0], name) {
			t.Errorf("%s: %q", name, notes.Lines)
		}
	}
}

func TestCopiesAreBounded(t *testing.T) {
	h := newAdoptedHost(t)
	for content := range strings.FieldsSeq("a b c d e f g g a") {
		h.replace(webKeyPath, content)
		must.OK(t, h.renew(h.webItem()))
	}
	h.checkCopies("a", "d", "e", "f", "g")
}

func TestCopiesHaveNoUnsealedKey(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(h *testHost, key string)
		want   []string
	}{
		"edited":          {func(h *testHost, key string) { h.replace(webKeyPath, key+siteContent) }, []string{siteContent}},
		"detached":        {func(h *testHost, key string) { h.replace(webKeyPath, key); h.reboot() }, nil},
		"lost generation": {func(h *testHost, _ string) { must.OK(t, os.RemoveAll(h.path(webStoreDir+"gen-000001"))) }, nil},
		"symlink":         {func(h *testHost, _ string) { h.replaceWithSymlink(webLiveDir+"ca.crt", "web.key") }, []string{"symlink to web.key\n"}},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			item := withSealedKey(h.webItem())
			must.OK(t, h.renew(item))
			tc.change(h, string(item.Key))
			must.OK(t, h.renew(withSealedKey(h.webItem())))
			got := slices.DeleteFunc(h.copies(), func(text string) bool { return strings.HasPrefix(text, "-----BEGIN CERTIFICATE") })
			if !slices.Equal(got, tc.want) {
				t.Errorf("got the copies %q, want %q", got, tc.want)
			}
		})
	}
}

func TestUninstallKeepsFileWhoseNamesakeHasOtherContent(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.tenantItem()))
	h.write(keylimeLiveDir+"/notes", siteContent, 0o644)
	h.remove(keylime.CertsDir)
	h.write(keylime.CertsDir+"/notes", "other content", 0o644)
	h.mustUninstall(h.tenantItem())
	h.checkContent(keylimeLiveDir+"/notes", siteContent)
	h.checkContent(keylime.CertsDir+"/notes", "other content")
}

func TestUninstallLeavesMatchingKeyPair(t *testing.T) {
	const certPath, caPath = webLiveDir + "web.crt", webLiveDir + "ca.crt"
	// Each string names a key or a certificate in the maps below. An empty string stands for no file.
	for name, tc := range map[string]struct {
		hasOriginals, isSealed bool
		siteKey, siteCert      string
		wantKey, wantCert      string
		wantCopy               bool
	}{
		"new pair":                   {hasOriginals: true, siteKey: "site", siteCert: "site", wantKey: "site", wantCert: "site"},
		"new pair, no originals":     {siteKey: "site", siteCert: "site", wantKey: "site", wantCert: "site"},
		"for the original key":       {hasOriginals: true, siteCert: "edited original", wantKey: "original", wantCert: "edited original"},
		"for Omen's key":             {hasOriginals: true, siteCert: "edited Omen", wantKey: "Omen", wantCert: "edited Omen"},
		"for the sealed key":         {hasOriginals: true, isSealed: true, siteCert: "edited Omen", wantKey: "original", wantCert: "original", wantCopy: true},
		"sealed key, no originals":   {isSealed: true, siteCert: "edited Omen", wantCert: "edited Omen"},
		"only a key":                 {hasOriginals: true, siteKey: "site", wantKey: "original", wantCert: "original", wantCopy: true},
		"only a key, no originals":   {siteKey: "site", wantKey: "site", wantCert: "Omen"},
		"unknown format":             {hasOriginals: true, siteCert: "text", wantKey: "Omen", wantCert: "text"},
		"unknown format, sealed key": {hasOriginals: true, isSealed: true, siteCert: "text", wantKey: "original", wantCert: "text"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			original, omens, sites := h.webItem(), h.webItem(), h.webItem()
			keys := map[string]string{"original": string(original.Key), "Omen": string(omens.Key), "site": string(sites.Key)}
			certs := map[string]string{"original": string(original.Chain), "Omen": string(omens.Chain), "site": string(sites.Chain), "text": siteContent}
			certs["edited original"] = certs["original"] + "# edited\n"
			certs["edited Omen"] = certs["Omen"] + "# edited\n"
			if tc.hasOriginals {
				h.write(webKeyPath, keys["original"], 0o600)
				h.write(certPath, certs["original"], 0o644)
			}
			if tc.isSealed {
				omens = withSealedKey(omens)
			}
			must.OK(t, h.renew(omens))
			if tc.siteKey != "" {
				h.replace(webKeyPath, keys[tc.siteKey])
			}
			if tc.siteCert != "" {
				h.replace(certPath, certs[tc.siteCert])
			}

			h.mustUninstall(omens)
			h.checkExists(webKeyPath, tc.wantKey != "")
			if tc.wantKey != "" {
				h.checkContent(webKeyPath, keys[tc.wantKey])
			}
			h.checkContent(certPath, certs[tc.wantCert])
			h.checkExists(caPath, tc.wantCert != "original")
			if got := slices.Contains(h.copies(), keys[tc.siteKey]+certs[tc.siteCert]); got != tc.wantCopy {
				t.Errorf("the site's file has a copy: %t, want %t", got, tc.wantCopy)
			}
		})
	}
}

func TestSiteOwnsOtherFilesInKeylimeDir(t *testing.T) {
	const live, restored = "etc/ssl/omen/keylime/", "etc/keylime/certs/"
	for _, isFromEarlierVersion := range []bool{false, true} {
		t.Run(fmt.Sprint("earlier version: ", isFromEarlierVersion), func(t *testing.T) {
			h := newTestHost(t)
			h.writeManualSetup()
			untouched := h.read(restored + "verifier.crt")
			must.OK(t, h.renew(h.tenantItem()))
			if isFromEarlierVersion {
				h.copyOriginalsIntoCurrentGeneration()
			}
			h.replace(live+"verifier.key", siteContent)
			h.remove(live + "registrar.key")
			h.write(live+"added.pem", "added", 0o640)
			h.write(live+"archive/old.pem", "archived", 0o600)
			if damage := must.Get(h.installer.State(nil))(t).Damage; len(damage) > 0 {
				t.Errorf("got the damage %v", damage)
			}
			check := func(dir string) {
				t.Helper()
				for name, want := range map[string]string{"verifier.crt": untouched, "verifier.key": siteContent, "added.pem": "added", "archive/old.pem": "archived"} {
					h.checkContent(dir+name, want)
				}
				h.checkExists(dir+"registrar.key", false)
				h.checkCopies()
			}
			must.OK(t, h.renew(h.tenantItem()))
			check(live)
			h.checkExists("var/lib/omen-agent/keylime/current/verifier.crt", false)
			must.OK(t, h.installPrevious(h.carriedOverItem("tenant", keylime.Tenant)))
			check(live)
			h.mustUninstall(h.tenantItem())
			check(restored)
			h.checkExists(restored+"tenant.key", false)
			h.checkExists(live, false)
		})
	}
}

func (h *testHost) copyOriginalsIntoCurrentGeneration() {
	h.t.Helper()
	hs := h.openState()
	files := hs.current.files
	for _, file := range must.Get(hs.store.Read(0))(h.t) {
		if _, isReplaced := fileset.Find(files, file.Name); !isReplaced {
			files = append(files, file)
		}
	}
	dropIns := must.Get(storedDropIns(hs, hs.current))(h.t)
	must.OK(h.t, hs.store.Remove(hs.current.number))
	must.OK(h.t, hs.store.Write(hs.current.number, files, dropIns...))
}

func TestUninstallKeepsFileAddedToOmensKeylimeDir(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.tenantItem()))
	h.write("etc/ssl/omen/keylime/added.pem", siteContent, 0o600)
	h.mustUninstall(h.tenantItem())
	h.checkContent("etc/keylime/certs/added.pem", siteContent)
}
