// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"io"
	"maps"
	"slices"

	"funlab.casa/omen/internal/operator/ekservice"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

// offerDownloads shows a second plan that downloads the missing EK certificates of hosts, and
// applies it if the operator confirms. A second plan is needed because the first is computed before
// omen has read any host's TPM. The returned error covers the hosts of both plans.
func (c *applyCommand) offerDownloads(s *session, bao *openbao.Client, r rollout.Rollout, output *applyOutput) error {
	r.Downloads = map[string]string{}
	for _, result := range output.Hosts {
		if downloadErr, ok := errors.AsType[*rollout.DownloadNeededError](result.Err); ok {
			r.Downloads[result.Host] = downloadErr.URL
		}
	}
	r.OnlyHosts = slices.Sorted(maps.Keys(r.Downloads))
	r.Cache = nil // the first plan's reads may be minutes old
	plan, diff := rollout.NewPlan(bao, r)
	if err := plan.Err(); err != nil {
		return err
	}
	err := termcolor.PrintJSONOrTable(s.stderr, false, diff, func(w io.Writer, diff *planner.Diff) { printDownloads(w, diff, r.Downloads) })
	if err != nil {
		return err
	}
	if s.confirm(c.Yes, "Download?") != nil {
		return rollout.CollectErrors(output.Hosts) // each host's error explains that the download was not confirmed
	}
	return executeSecondPlan(plan, diff, output, "no EK certificate was downloaded")
}

func printDownloads(w io.Writer, diff *planner.Diff, downloads map[string]string) {
	for _, d := range diff.Hosts {
		printHostDiff(w, d)
		termsafe.Fprintf(w, "\tits TPM stores no EK certificate, so omen will download it from %s\n", downloads[d.Host])
	}
	termsafe.Fprintf(w, "note: the vendor will learn this machine's IP address and which TPMs you have\n")
}

// warnAboutDownloads adds a warning to diff if a new host may need its EK certificate downloaded
// from the TPM vendor.
func warnAboutDownloads(file *fleet.Fleet, diff *planner.Diff) {
	mayNeedDownload := func(d *planner.HostDiff) bool { return d.RunsJoin() && !d.Rejoin && !file.Find(d.Host).Uncertified }
	if slices.ContainsFunc(diff.Hosts, mayNeedDownload) {
		diff.Warnings = append(diff.Warnings, "if a new host's TPM stores no EK certificate, applying this plan offers to download it from "+
			ekservice.AMDHost+" or "+ekservice.IntelHost)
	}
}
