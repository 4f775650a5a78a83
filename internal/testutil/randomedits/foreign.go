// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"fmt"
	"path"
	"strings"
)

// A plantedFile is a line that the site has written to a file on a host.
type plantedFile struct {
	host          *host
	path, line    string
	isAtOmensName bool // Omen may then move the content to a copy
}

// siteObjects are the files and PKI roles that the test has planted for the site.
type siteObjects struct {
	files   []plantedFile
	roles   map[string]string // OpenBao's description of each role, by path
	serials []string          // certificates from those roles
}

// plantFile adds a unique line to a file. It replaces the file, as an editor does.
func (r *run) plantFile(h *host, file string, isAtOmensName bool) {
	planted := plantedFile{h, file, fmt.Sprint("# of the site ", len(r.planted.files)), isAtOmensName}
	r.must(h.Shell, fmt.Sprintf("mkdir -p %s && { cat %[2]s 2>/dev/null; echo '%[3]s'; } >%[2]s.site && mv %[2]s.site %[2]s", path.Dir(file), file, planted.line))
	r.planted.files = append(r.planted.files, planted)
}

// plantBetweenSteps puts objects of the site next to Omen's, and at names that Omen does not use yet.
func (r *run) plantBetweenSteps() {
	first := r.hosts[0]
	r.plantFile(first, pathOf(shop)+".old", false)
	r.plantFile(first, pathOf(r.file.blogServer)+".old", false)
	if r.planted.roles != nil {
		return
	}
	r.plantFile(first, path.Dir(pathOf(store))+"/ca.crt", true)
	r.planted.roles = map[string]string{}
	for _, h := range r.hosts {
		for _, name := range []string{h.Name + ".postgresql", h.Name + ".lan"} {
			device := strings.ReplaceAll(name, ".", "-") + "." + r.Domain
			r.must(r.Operator, "bao write pki_int/roles/"+name+" allow_bare_domains=true key_type=ec ttl=24h allowed_domains="+device)
			issued := r.must(r.Operator, "bao write -field=certificate pki_int/issue/"+name+" common_name="+device)
			r.planted.serials = append(r.planted.serials, serialOf(r.parseCertificates(issued)[0]))
			r.planted.roles["pki_int/roles/"+name] = r.must(r.Operator, "bao read pki_int/roles/"+name)
		}
	}
}

// checkPlanted looks for the content of each of the site's objects.
func (r *run) checkPlanted() {
	const prefix = "FALSE CLAIM \"Omen destroys only what it has made\": "
	for _, f := range r.planted.files {
		places := f.path
		if f.isAtOmensName {
			places += " /var/lib/omen-agent"
		}
		if _, found := f.host.Shell("grep -rqsx '" + f.line + "' " + places); !found {
			r.t.Errorf(prefix+"%s has lost %q of %s", f.host.Name, f.line, f.path)
		}
	}
	var policies strings.Builder
	for _, h := range r.hosts {
		policies.WriteString(r.must(r.Operator, "bao policy read omen-host-"+h.Name))
	}
	for role, want := range r.planted.roles {
		if got, _ := r.Operator("bao read " + role); got != want {
			r.t.Errorf(prefix+"%s is now:\n%s", role, got)
		}
		if strings.Contains(policies.String(), path.Base(role)) {
			r.t.Errorf(prefix+"a host's policy grants %s", role)
		}
	}
	revoked := r.fetchCRL()
	for _, serial := range r.planted.serials {
		if revoked[serial] {
			r.t.Errorf(prefix+"the site's certificate %s is revoked", serial)
		}
	}
}

// editOmensFiles adds the site's content to files that Omen has installed, and renews.
func (r *run) editOmensFiles() {
	h := r.hosts[0]
	h.isFaulty = true
	r.plantFile(h, pathOf(shop), true)
	r.plantFile(h, path.Dir(pathOf(shop))+"/ca.crt", true)
	r.wantOutput(r.omen("renew", h.Name), pathOf(shop))
	r.converge(r.file)
}
