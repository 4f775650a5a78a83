// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// The certificates. Each of the first four belongs to the server of the same name.
const (
	nginx  = "nginx" // has the built-in profile
	shop   = "shop"
	blog   = "blog"
	store  = "store" // replaces blog
	apps   = "apps"  // a second certificate of the server nginx
	client = "tls-client"
	job    = "job-client"
)

// renamedSuffix ends the name of a renamed profile.
const renamedSuffix = "2"

// newHost is a host that exists only in fleet.toml, so Omen can never reach it.
const newHost = "spare"

// A target identifies a certificate in the fleet.
type target struct {
	host        int // index into run.hosts
	certificate string
}

// A file is one version of fleet.toml.
type file struct {
	choices       [6]int // indexes into alternatives
	isRenamed     bool   // whether the blog's profile has renamedSuffix
	blogServer    string // blog, store, or "" for neither
	appsNames     []string
	hasWildcard   bool // whether the first host's certificate nginx has a wildcard
	hasJob        [2]bool
	isUnreachable [2]bool
	www           target // has the name www
	newFirstName  target
	shortLived    target
	hooked        target
	hookHasUnit   bool
	newHostLabel  string // the first label of newHost's DNS name, or "" if the file lacks that host

	hasKeylimeServers bool

	// These fields apply to the first host.
	extraNames []string // further labels of the certificate shop
	secrets    []string
	ttl        string
	tpm        string
	loginKey   string

	requiresAttestation bool
}

// These slots of file.choices have names as their alternatives. The others have lines of TOML.
const (
	clientSlot = iota
	shopSlot
)

// alternatives returns the values that each part of the first host's table can have.
func alternatives() [6][]string {
	return [6][]string{
		clientSlot: {"c", "c d", ""},
		shopSlot:   {"a b", "b a", "a"},
		{"", "shop.key = 'file'", "shop.ttl = '2h'"},
		{"", "BLOG.key = 'file'", "BLOG.files.key_mode = '0640'"},
		{"", "seal.policy = 'none'", "seal.pcrs = [0, 7]"},
		{"alarm.command = ['/bin/true', 'from-fleet']", "alarm.command = ['/bin/echo', 'from-fleet']"},
	}
}

// edited changes at most two parts, so that some services usually stay untouched.
func (f file) edited(random *rand.Rand) file {
	for _, slot := range random.Perm(len(f.choices) + 1)[:2] {
		if slot == len(f.choices) {
			f.isRenamed = !f.isRenamed
			continue
		}
		count := len(alternatives()[slot])
		f.choices[slot] = (f.choices[slot] + 1 + random.IntN(count-1)) % count
	}
	return f
}

func (f file) chosen(slot int) string { return alternatives()[slot][f.choices[slot]] }

func certificates() []string { return []string{nginx, apps, shop, blog, store, client, job} }

// names returns the DNS names that a file gives to a certificate, or nil if the host lacks it.
func (r *run) names(f file, h *host, certificate string) []string {
	labels := map[string][]string{}
	if r.HasSystemd {
		labels[nginx] = []string{h.Name}
	}
	if f.hasJob[h.index] {
		labels[job] = []string{"job"}
	}
	if h.index == 0 {
		labels[client] = strings.Fields(f.chosen(clientSlot))
		labels[shop] = append(strings.Fields(f.chosen(shopSlot)), f.extraNames...)
		labels[f.blogServer] = []string{"blog"}
		labels[apps] = f.appsNames
		if f.hasWildcard {
			labels[nginx] = append(labels[nginx], "*.cdn")
		}
	}
	var names []string
	if f.newFirstName == (target{h.index, certificate}) {
		names = append(names, "new."+r.Domain)
	}
	for _, label := range labels[certificate] {
		names = append(names, label+"."+r.Domain)
	}
	if f.www == (target{h.index, certificate}) {
		names = append(names, "www."+r.Domain)
	}
	return names
}

// covers reports whether names has the name or a wildcard for it.
func covers(names []string, name string) bool {
	_, domain, _ := strings.Cut(name, ".")
	return slices.Contains(names, name) || slices.Contains(names, "*."+domain)
}

// certificateFor returns the host's certificate that covers a name in fleet.toml, or "".
func (r *run) certificateFor(h *host, name string) string {
	for _, certificate := range certificates() {
		if covers(r.names(r.written, h, certificate), name) {
			return certificate
		}
	}
	return ""
}

func (f file) profileName(certificate string) string {
	if f.isRenamed && certificate == f.blogServer {
		return certificate + renamedSuffix
	}
	return certificate
}

func (r *run) render(f file) string {
	lines := []string{"server = '" + r.Server + "'", "namespace = '" + r.Namespace + "'"}
	if f.hasJob == [2]bool{true, true} {
		lines = append(lines, "shared = ['job."+r.Domain+"']")
	}
	for _, h := range r.hosts {
		lines = append(lines, "[host."+h.Name+"]")
		if f.isUnreachable[h.index] {
			lines = append(lines, "ssh = 'root@"+h.Name+":1'")
		} else if h.index == 0 && f.tpm != "" {
			lines = append(lines, "ssh = 'root@"+h.Name+"'") // with tpm, Omen does not use SSH by default
		}
		for _, certificate := range certificates() {
			for _, line := range r.renderCertificate(f, h, certificate) {
				lines = append(lines, f.profileName(certificate)+"."+line)
			}
		}
		if h.index == 0 {
			lines = append(lines, f.renderSettings()...)
		}
	}
	if f.newHostLabel != "" {
		lines = append(lines, "[host."+newHost+"]", "ssh = 'root@"+r.hosts[0].Name+":1'", "nginx = '"+f.newHostLabel+"."+r.Domain+"'")
	}
	if f.hasKeylimeServers {
		lines = append(lines, "[host."+keylimeServers+"]", "ssh = false", fmt.Sprintf("tpm = 'sha256-%064d'", 1))
		for _, component := range []string{"verifier", "registrar", "tenant"} {
			lines = append(lines, component+" = '"+keylimeServers+"."+r.Domain+"'")
		}
	}
	for _, certificate := range []string{apps, shop, blog, store} {
		if r.names(f, r.hosts[0], certificate) != nil {
			lines = append(lines, "[profile."+f.profileName(certificate)+"]", r.renderProfile(certificate))
		}
	}
	if f.hasJob != [2]bool{} {
		lines = append(lines, "[profile."+job+"]", "files.owner = 'root'")
	}
	return strings.Join(lines, "\n")
}

func (f file) renderSettings() []string {
	var lines []string
	if f.secrets != nil {
		lines = append(lines, "secrets = ['"+strings.Join(f.secrets, "', '")+"']")
	}
	if f.ttl != "" {
		lines = append(lines, "ttl = '"+f.ttl+"'")
	}
	if f.loginKey != "" {
		lines = append(lines, "login_key = "+f.loginKey)
	}
	if f.requiresAttestation {
		lines = append(lines, "push_agent = true", "attest = 'base'", "require_attestation = '2h'")
	}
	if f.tpm != "" {
		lines = append(lines, "tpm = '"+f.tpm+"'")
	}
	for slot := shopSlot + 1; slot < len(f.choices); slot++ {
		if f.blogServer != "" || !strings.HasPrefix(f.chosen(slot), "BLOG") {
			lines = append(lines, strings.Replace(f.chosen(slot), "BLOG", f.profileName(f.blogServer), 1))
		}
	}
	return lines
}

func (r *run) renderCertificate(f file, h *host, certificate string) []string {
	names := r.names(f, h, certificate)
	if names == nil {
		return nil
	}
	lines := []string{"names = ['" + strings.Join(names, "', '") + "']"}
	if certificate == client && len(names) > 1 {
		lines = append(lines, "files.owner = 'www-data'")
	}
	if f.shortLived == (target{h.index, certificate}) {
		lines = append(lines, "ttl = '5m'")
	}
	if f.hooked == (target{h.index, certificate}) {
		lines = append(lines, fmt.Sprintf("service.reload = ['%s', '%s']", hookPath, serverOf(certificate)))
		if f.hookHasUnit {
			lines = append(lines, "service.unit = '"+serverOf(certificate)+".service'")
		}
	}
	return lines
}

func (r *run) renderProfile(certificate string) string {
	server := serverOf(certificate)
	control := fmt.Sprintf("start = ['/usr/sbin/nginx', '-c', '/etc/%[1]s.conf'], pid_file = '/run/%[1]s.pid', user = 'root'", server)
	if r.HasSystemd {
		control = "unit = '" + server + ".service'"
	}
	return fmt.Sprintf("files = {directory = '/etc/ssl/%s', combined = 'tls.pem'}\nservice = {action = '%s', probe = '127.0.0.1:%d', %s}",
		certificate, r.action(server), portOf(server), control)
}

// action returns what a server's profile does after a renewal.
func (r *run) action(server string) string {
	if r.HasSystemd && (server == nginx || server == shop) {
		return "reload"
	}
	return "restart"
}

// pathOf returns the file that begins with a certificate, or with its key.
func pathOf(certificate string) string {
	switch certificate {
	case nginx:
		return "/etc/nginx/omen/nginx.pem"
	case client, job:
		return "/etc/ssl/omen/" + certificate + "/" + certificate + ".crt"
	}
	return "/etc/ssl/" + certificate + "/tls.pem"
}
