// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io/fs"
	"os"
	"slices"

	"funlab.casa/omen/tools/program"
)

// operatorPackage returns the spec of the omen package. Its systemd units are inactive until an
// operator runs "omen auto-unseal" or enables a timer.
func operatorPackage(generated generatedFiles) packageSpec {
	return packageSpec{
		program: program.Operator, section: "admin", binaryPath: "/usr/bin/" + program.Operator,
		summary: "manage the certificates of a fleet of hosts in OpenBao",
		description: `omen sets up OpenBao for hosts that log in with their TPM. It enrols hosts,
defines the names in their certificates from one file, and shows their status.
Install it on your workstation or on an OpenBao node. Hosts need omen-agent.`,
		files: slices.Concat([]file{
			{path: "/usr/bin/omen-setup", source: "dist/setup/omen-setup.sh", isProgram: true},
			{path: "/usr/lib/systemd/system/omen-auto-unseal.service", source: "dist/systemd/omen-auto-unseal.service"},
			{path: "/usr/lib/systemd/system/omen-status.service", source: "dist/systemd/omen-status.service"},
			{path: "/usr/lib/systemd/system/omen-status.timer", source: "dist/systemd/omen-status.timer"},
			{path: "/usr/lib/systemd/system/omen-audit-log.service", source: "dist/systemd/omen-audit-log.service"},
			{path: "/usr/lib/systemd/system/omen-audit-log.timer", source: "dist/systemd/omen-audit-log.timer"},
			{path: "/usr/lib/systemd/system/openbao.service.d/omen-audit-log.conf", source: "dist/systemd/openbao-audit-log.conf"},
			{path: "/usr/lib/systemd/system/omen-backup.service", source: "dist/systemd/omen-backup.service"},
			{path: "/usr/lib/systemd/system/omen-backup.timer", source: "dist/systemd/omen-backup.timer"},
			{path: "/usr/lib/systemd/system/omen-backup.timer.d/changes.conf", source: "dist/systemd/omen-backup-changes.conf"},
			{path: "/usr/lib/systemd/system/omen-backup-changes.service", source: "dist/systemd/omen-backup-changes.service"},
			{path: "/usr/lib/systemd/system/omen-backup-changes.timer", source: "dist/systemd/omen-backup-changes.timer"},
			{path: "/usr/share/omen/backup/omen-backup.sh", source: "dist/backup/omen-backup.sh"},
			{path: "/usr/share/omen/backup/omen-backup.hcl", source: "dist/backup/omen-backup.hcl"},
			{path: "/usr/share/man/man1/omen.1.gz", content: generated.manPage, compress: true},
			{path: "/usr/share/man/man1/omen-setup.1.gz", content: generated.setupManPage, compress: true},
			{path: "/usr/share/man/man5/fleet.toml.5.gz", content: generated.configManPage, compress: true},
			{path: "/usr/share/bash-completion/completions/omen", content: generated.bash},
			{path: "/usr/share/fish/vendor_completions.d/omen.fish", content: generated.fish},
			{path: "/usr/share/omen/fleet.schema.json", content: generated.schema},
			// The rules do not go in /usr/share/doc, because minimal installations exclude that
			// directory.
			{path: "/usr/share/omen/prometheus/omen.rules.yml", source: "dist/prometheus/omen.rules.yml"},
			{path: "/usr/share/omen/grafana/omen.json", source: "dist/grafana/omen.json"},
			// The manual installs Keylime's servers from the same files as the tests.
			{path: "/usr/share/omen/keylime/requirements.txt", source: "test/setup/requirements.txt"},
			{path: "/usr/share/omen/keylime/requirements-source.txt", source: "test/setup/requirements-source.txt"},
			{path: "/usr/share/omen/keylime/keylime_verifier.service", source: "dist/keylime/keylime_verifier.service"},
			{path: "/usr/share/omen/keylime/keylime_registrar.service", source: "dist/keylime/keylime_registrar.service"},
			{path: "/usr/share/omen/keylime/keylime-tmpfiles.conf", source: "dist/keylime/keylime-tmpfiles.conf"},
			{path: "/usr/share/omen/keylime/check-files.sh", source: "dist/keylime/check-files.sh"},
			{path: "/usr/share/omen/keylime/compose/compose.yaml", source: "dist/keylime/compose/compose.yaml"},
			{path: "/usr/share/omen/keylime/compose/compose.override.yaml", source: "dist/keylime/compose/compose.override.yaml"},
			{path: "/usr/share/omen/keylime/compose/keylime_verifier.service", source: "dist/keylime/compose/keylime_verifier.service"},
			{path: "/usr/share/omen/keylime/compose/keylime_registrar.service", source: "dist/keylime/compose/keylime_registrar.service"},
			{path: "/usr/share/omen/keylime/compose/keylime_tenant.sh", source: "dist/keylime/compose/keylime_tenant.sh"},
			{path: "/usr/share/omen/keylime/podman/keylime_verifier.container", source: "dist/keylime/podman/keylime_verifier.container"},
			{path: "/usr/share/omen/keylime/podman/keylime_registrar.container", source: "dist/keylime/podman/keylime_registrar.container"},
			{path: "/usr/share/omen/keylime/podman/keylime_tenant.sh", source: "dist/keylime/podman/keylime_tenant.sh"},
			{path: "/usr/share/omen/keylime/agent/install.sh", source: "dist/keylime/agent/install.sh"},
			{path: "/usr/share/omen/keylime/agent/keylime_agent.service", source: "dist/keylime/agent/keylime_agent.service"},
			{path: "/usr/share/omen/keylime/agent/var-lib-keylime-secure.mount", source: "dist/keylime/agent/var-lib-keylime-secure.mount"},
			{path: "/usr/share/doc/omen/keylime-units.md", source: "dist/keylime/README.md"},
			{path: "/usr/share/doc/omen/examples/fleet.toml", source: "dist/fleet.toml"},
		}, generated.setup, generated.manual),
		formatFiles: map[string][]file{
			"deb": {
				{path: "/usr/share/zsh/vendor-completions/_omen", content: generated.zsh},
				{path: "/usr/share/doc/omen/CHANGELOG.md", source: "CHANGELOG.md"}, // the manual links to it, and every RPM has it
			},
			"rpm": {{path: "/usr/share/zsh/site-functions/_omen", content: generated.zsh}},
		},
		scripts: map[string]map[string][]string{
			"deb": {"postinst": {"dist/omen/post.sh"}, "prerm": {"dist/omen/prerm.sh"}, "postrm": {"dist/omen/postrm.sh"}},
			"rpm": {"postinst": {"dist/omen/post.sh"}, "prerm": {"dist/omen/preun.sh"}, "postrm": {"dist/omen/postun.sh"}},
		},
		recommends:       map[string][]string{"deb": {"openssh-client", "sqlite3"}, "rpm": {"openssh-clients", "sqlite"}},
		lintianOverrides: "dist/deb/omen.lintian-overrides",
	}
}

// manualFiles returns the pages of the manual, with the paths that they have in the source tree, so that
// their links work. They are not compressed, for the same reason.
func (b builder) manualFiles() (pages []file, err error) {
	for _, pattern := range []string{
		"README.md", "SECURITY.md", "CONTRIBUTING.md", "ARCHITECTURE.md", "attest/PROTOCOL.md",
		"docs/*.md", "docs/*/*.md", "dist/*.md", "bench/RESULTS.md",
	} {
		names, err := fs.Glob(os.DirFS(b.SourceDir), pattern)
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			pages = append(pages, file{path: "/usr/share/doc/omen/" + name, source: name})
		}
	}
	return pages, nil
}

// setupFiles returns the files that omen-setup reads.
func (b builder) setupFiles() (files []file, err error) {
	entries, err := fs.ReadDir(os.DirFS(b.SourceDir), "dist/setup")
	for _, entry := range entries {
		if entry.Name() != "omen-setup.sh" {
			files = append(files, file{path: "/usr/share/omen/setup/" + entry.Name(), source: "dist/setup/" + entry.Name()})
		}
	}
	return files, err
}
