// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/errhint"
)

// Fleet runs [Run], and adds a finding for each part of the fleet that could not be read:
// the auth method if its plugin is not loaded, and any missing PKI mount. Without these findings,
// an incomplete audit would look like a clean one.
func Fleet(bao *openbao.Client, isShared func(name string) bool) Result {
	child := bao.Child()
	result := Run(child, isShared)
	if openbao.IsPluginNotLoaded(child.Err()) {
		return noteRootToken(bao, auditWithoutPlugin(bao, isShared))
	}
	bao.Fail(child.Err())
	if err := bao.CheckPKI(); err != nil && !openbao.IsPluginNotLoaded(err) { // a plugin that is not loaded has its own finding
		result.Findings = append(result.Findings, Finding{Kind: KindCA, Text: err.Error(), Hint: errhint.Of(err)})
	}
	return noteRootToken(bao, result)
}

// noteRootToken adds a note for each of the caller's files that keeps a root token on disk. It is not a
// finding, because it concerns this machine, and the token may be the site's only way to administer OpenBao.
func noteRootToken(bao *openbao.Client, result Result) Result {
	for _, path := range bao.RootTokenFiles() {
		result.Notes = append(result.Notes, path+" keeps a root token on disk, so a backup of this machine gives full access to OpenBao. "+
			"Once you have the token in a safe place, delete that file. To keep later logins in memory, set BAO_TOKEN_PATH to a file on a tmpfs, such as /run/openbao-token for root")
	}
	return result
}

// auditWithoutPlugin runs the checks that do not need the auth method. It always reports that the
// plugin is not loaded, because [Run] detects that only if the token may query the nodes.
func auditWithoutPlugin(bao *openbao.Client, isShared func(name string) bool) Result {
	result := Run(bao.WithoutPlugin(), isShared)
	if !slices.ContainsFunc(result.Findings, func(f Finding) bool { return f.Kind == KindPlugin }) {
		result.Findings = append(result.Findings, Finding{
			Kind: KindPlugin,
			Text: "OpenBao has not loaded the plugin of " + bao.AuthPath + ", so no host can log in",
			Hint: "check OpenBao's log for the cause, or repeat the audit with a token from the root namespace",
		})
	}
	result.Notes = append(result.Notes, "the hosts were not checked, because their records cannot be read without the plugin")
	return result
}
