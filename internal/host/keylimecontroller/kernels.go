// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"

	"funlab.casa/omen/internal/host/packagecache"
	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/util/lists"
)

// A host's policy has the modules of the running kernel, and those of the newest, which the next boot usually
// loads. The host's other kernels are spare. After a boot into a spare kernel, the host names it in a new list.
// That list may be late, as while apt is running, so the IMA log decides too before the agent is added again.

// resolve looks up the packages, without the modules of the spare kernels.
func (r *jobRun) resolve(ctx context.Context, request packagecache.Request) ([]packagecache.Result, error) {
	running := r.builder.list.Kernel
	if running == "" {
		return r.tenant.Resolve(ctx, request)
	}
	request.Kernels = []string{running}
	if r.hostLog != nil {
		request.Kernels = lists.Union(request.Kernels, allowlist.LoggedKernels(r.hostLog.text)...)
	}
	results, err := r.tenant.Resolve(ctx, request)
	var installed []string
	for _, result := range results {
		installed = append(installed, result.Kernels...)
	}
	if len(installed) == 0 {
		return results, err
	}
	if newest := slices.MaxFunc(installed, allowlist.CompareReleases); !slices.Contains(request.Kernels, newest) {
		request.Kernels = append(request.Kernels, newest)
		results, err = r.tenant.Resolve(ctx, request)
	}
	for _, release := range lists.Subtract(installed, request.Kernels...) {
		r.builder.spareKernels[release] = true
	}
	return results, err
}

// dropSpareKernels removes the modules of the spare kernels, if the IMA log has shown which kernel is running.
func (r *jobRun) dropSpareKernels() error {
	b := r.builder
	if len(b.spareKernels) == 0 {
		return nil
	}
	isSpare := func(e allowlist.Entry) bool { return b.spareKernels[allowlist.ModuleRelease(e.Path)] }
	switch {
	case r.hostLog == nil:
		if r.job.precedesAdd || slices.ContainsFunc(slices.Collect(maps.Keys(b.programs)), isSpare) {
			return errNeedsLog
		}
		r.result.mayLackKernel = true
	case r.hostLog.err != nil:
		_, isHuge := errors.AsType[*http.MaxBytesError](r.hostLog.err) // which must not end the host's attestation
		r.result.mayLackKernel = !isHuge
	case obstacleInLog(r.hostLog.text) == "":
		maps.DeleteFunc(b.programs, func(e allowlist.Entry, _ bool) bool { return isSpare(e) })
	}
	return nil
}
