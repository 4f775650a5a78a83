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
		return auditWithoutPlugin(bao, isShared)
	}
	bao.Fail(child.Err())
	if err := bao.CheckPKI(); err != nil && !openbao.IsPluginNotLoaded(err) { // a plugin that is not loaded has its own finding
		result.Findings = append(result.Findings, Finding{Kind: KindCA, Text: err.Error(), Hint: errhint.Of(err)})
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
