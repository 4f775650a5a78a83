// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// The hints about files, folders and users let the command succeed that has printed them.
func TestHintsForFiles(t *testing.T) {
	playHints(t, []hintRow{
		{"trust", hintsForTrust},
		{"secrets", hintsForSecrets},
		{"state", hintsForState},
		{"protected", hintsForProtected},
		{"users", hintsForUsers},
		{"programs", hintsForPrograms},
		{"folders", hintsForFolders},
		{"rivals", hintsForRivals},
		{"main file", hintsForMainFile},
	})
}

// named returns the path that a message says others can change.
func (c *complaint) named() string {
	c.t.Helper()
	output, _ := c.tries(c.line)
	found := regexp.MustCompile(`(/[^\s":]*):? (?:can be|belongs to|is owned)`).FindStringSubmatch(output)
	if found == nil {
		c.t.Fatalf("%s names no path:\n%s", c.line, output)
	}
	return found[1]
}

func hintsForTrust(r *reader) {
	r.types("mkdir /usr/local/web && cp /bin/true /usr/local/web/reload")
	r.adds("[certificate.service]\nreload = [\"/usr/local/web/reload\"]")
	for _, path := range []string{testnet.AgentConfig, "/etc/omen-agent", testnet.AnchorFile, "/etc/web", "/usr/local/web", "/usr/local/web/reload"} {
		r.types("chown keylime " + path + " && chmod go+w " + path)
		c := r.sees(checkLine, "hint: ")
		named := c.named()
		c.followWith("chown", named).followWith("chmod", named).isGone()
	}
	r.edits(`s,^reload = \(.*\),start = \1\npid_file = "/run/web.pid"\nprobe = "127.0.0.1:1",`)
	r.types("chown keylime /usr/local/web/reload")
	c := r.sees(checkLine, "start = ")
	named := c.named()
	c.followWith("chown", named).followWith("chmod", named).isGone()
}

func hintsForSecrets(r *reader) {
	r.types("echo password >/etc/web/password && chmod 0644 /etc/web/password")
	r.adds("pkcs12 = \"web.p12\"\npkcs12_password_file = \"/etc/web/password\"")
	c := r.sees(renewLine, "can be read by other")
	c.followWith("chmod", c.named()).isGone()

	r.types("echo password >/etc/web/owner && chmod 0644 /etc/web/owner")
	r.edits(`s,^event_log.*,&\nowner_auth_file = "/etc/web/owner",`)
	c = r.sees(checkLine, "can be read by other")
	c.followWith("chmod", c.named()).isGone()
}

func hintsForState(r *reader) {
	r.types(renewLine)
	r.types("chown keylime /var/lib/omen-agent && chmod 0777 /var/lib/omen-agent")
	r.doctorSees("state-folder", "belongs to user").follow("chown").isGone()
	for _, folder := range []string{"/var/lib/omen-agent/web", "/run/omen-agent/web"} {
		r.types("chown keylime " + folder)
		r.sees(renewLine, "belongs to user").follow("chown").isGone()
	}

	r.within("lock", func(r *reader) {
		secondAgent(r.ctx, r.t, r.machine)
		r.sees(renewLine, "another omen-agent is installing").follow("fuser", strings.TrimSpace(r.types("pgrep -x flock")))
	})
	r.within("full", func(r *reader) {
		diskFull(r.ctx, r.t, r.machine)
		r.doctorSees("disk", "KiB left").follow("df -h", "100% /var/lib/omen-agent").follow("df -i", "/var/lib/omen-agent")
	})
}

func hintsForProtected(r *reader) {
	r.types("mount -t tmpfs -o mode=0755 web /etc/web && " + renewLine)
	for _, path := range []string{"/etc/web/omen/web.crt", "/etc/web/omen"} {
		r.types("chattr +i " + path)
		r.sees(renewLine, "operation not permitted").follow("chattr").isGone()
	}
}

func hintsForUsers(r *reader) {
	r.adds(`owner = "omen-web"`)
	r.sees(renewLine, "missing service user").follow("useradd").isGone()
	r.types("stat -L -c %U /etc/web/omen/web.key", "omen-web")
	r.edits(`s/"omen-web"/"omen-www:omen-www"/`)
	r.sees(renewLine, "missing service user").follow("useradd").isGone()

	r.types("install -D /bin/true /usr/local/web/serve")
	r.adds("[certificate.service]\nstart = [\"/usr/local/web/serve\"]\nuser = \"omen-www\"\npid_file = \"/run/web.pid\"\nprobe = \"127.0.0.1:1\"")
	for folder, words := range map[string]string{"/etc/web": "as user omen-www", "/usr/local/web": "execute /usr/local/web/serve"} {
		r.types("chmod 0700 " + folder)
		r.sees(renewLine, words).follow("namei", "drwx------ root root web")
		r.types("chmod 0755 " + folder)
	}
}

func hintsForPrograms(r *reader) {
	r.adds(`certificate = "/etc/web/site.pem"`)
	r.types("echo before >/etc/web/site.pem")
	link := r.sees(checkLine, "not a file name")
	r.edits(`s,"/etc/web/site.pem",` + regexp.MustCompile(`"site.pem"`).FindString(link.text) + ",")
	link.follow("ln").isGone()
	r.types(renewLine + " && " + renewLine + " && cmp /etc/web/site.pem /etc/web/omen/web.crt")

	must.OK(r.t, r.WriteAgentConfig(r.certificates))
	r.adds(fmt.Sprintf("[[certificate]]\nname = \"own\"\ncommon_name = %q", r.names.Server[0]))
	r.sees(checkLine, "profile is missing").follow("omen-agent programs", "nginx")
	r.adds(`profile = "shopfront"`)
	unknown := r.sees(checkLine, "describe it in")
	file := regexp.MustCompile(`/\S*\.toml`).FindString(unknown.text)
	must.OK(r.t, r.WriteFile(file, nil, 0o644))
	r.sees(checkLine, "it is empty").follow("omen-agent programs", "ssl_certificate")
	unknown.followWith("omen-agent programs", ">"+file).isGone()

	r.sees("omen-agent renovate", "renovate").follow("omen-agent --help", "renew")
}

func hintsForFolders(r *reader) {
	r.adds("[metrics]\ntextfile = \"/var/lib/exporter/text/omen.prom\"")
	r.doctorSees("metrics-textfile", "the folder does not exist").follow("mkdir").isGone()
	r.types("ln -s text /var/lib/exporter/link")
	r.edits("s,/text/,/link/,")
	link := r.doctorSees("metrics-textfile", "does not follow the symbolic link")
	r.edits("s,/var/lib/exporter/link," + strings.TrimSpace(r.types(link.command("realpath"))) + ",")
	link.isGone()

	r.types("mkdir /etc/keylime/certs && echo 'Z /etc/keylime 0400 keylime keylime -' >/etc/tmpfiles.d/keylime.conf")
	r.doctorSees("keylime-tmpfiles", "sets mode 0400").follow(renewLine).isGone()
}

func hintsForRivals(r *reader) {
	const script = "#!/bin/sh\nbao write pki_int/issue/keylime >/etc/keylime/certs/x\n"
	must.OK(r.t, r.WriteFile("/usr/local/bin/old-renewal", []byte(script), 0o755))
	r.doctorSees("rivals", "/usr/local/bin/old-renewal").follow("rm").isGone()
	must.OK(r.t, r.WriteFile("/etc/cron.daily/old-renewal", []byte(script), 0o755))
	r.doctorSees("rivals", "/etc/cron.daily/old-renewal").follow("chmod").isGone()
}
