// SPDX-License-Identifier: Apache-2.0

package main

import "funlab.casa/omen/tools/program"

// operatorPackage is what operators type, with what it says of itself. Its unit does nothing
// until somebody runs omen auto-unseal.
func operatorPackage(said saying) description {
	return description{
		program: program.Operator, section: "admin", where: "/usr/bin/" + program.Operator,
		summary: "keep a fleet's certificates in OpenBao by one file",
		text: `omen makes a running OpenBao ready for hosts that prove themselves by their
TPM, lets hosts join, says which names each may have in its certificates, and
shows how they are. It is for the machine of an operator, or a node of OpenBao;
hosts have omen-agent.`,
		files: []file{
			{path: "/usr/lib/systemd/system/omen-auto-unseal.service", from: "dist/systemd/omen-auto-unseal.service"},
			{path: "/usr/share/man/man1/omen.1.gz", content: said.page, packed: true},
			{path: "/usr/share/bash-completion/completions/omen", content: said.bash},
			{path: "/usr/share/fish/vendor_completions.d/omen.fish", content: said.fish},
			{path: "/usr/share/omen/fleet.schema.json", content: said.schema},
			// Not in /usr/share/doc, which minimal installations exclude.
			{path: "/usr/share/omen/prometheus/omen.rules.yml", from: "dist/prometheus/omen.rules.yml"},
			{path: "/usr/share/omen/grafana/omen.json", from: "dist/grafana/omen.json"},
			{path: "/usr/share/doc/omen/examples/fleet.toml", from: "dist/fleet.toml"},
		},
		more: map[string][]file{
			"deb": {{path: "/usr/share/zsh/vendor-completions/_omen", content: said.zsh}},
			"rpm": {{path: "/usr/share/zsh/site-functions/_omen", content: said.zsh}},
		},
		scripts: map[string]map[string][]string{
			"deb": {"postinst": {"dist/omen/post.sh"}, "prerm": {"dist/omen/prerm.sh"}, "postrm": {"dist/omen/postrm.sh"}},
			"rpm": {"postinst": {"dist/omen/post.sh"}, "prerm": {"dist/omen/preun.sh"}, "postrm": {"dist/omen/postun.sh"}},
		},
		recommends: map[string][]string{"deb": {"openssh-client"}, "rpm": {"openssh-clients"}},
		override:   "dist/deb/omen.lintian-overrides",
	}
}
