// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/packagecache"
	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/packagelist"
)

func release(number int) string { return fmt.Sprintf("6.12.%d-amd64", number) }

func module(kernel int, name string) allowlist.Entry {
	return allowlist.Entry{Path: "/usr/lib/modules/" + release(kernel) + "/kernel/" + name + ".ko.xz", Digest: hexDigest([]byte(release(kernel) + name))}
}

// installKernels sends the list of a host with the kernels 1 to count, of which each has two modules.
func (f *testFleet) installKernels(count int, running string) {
	list := packagelist.List{Installed: packages("ls=1"), Kernel: running}
	for number := 1; number <= count; number++ {
		id := fmt.Sprintf("linux-%d=1", number)
		f.results[id] = packagecache.Result{State: packagecache.Resolved, Programs: allowlist.List{module(number, "early"): true, module(number, "late"): true}}
		list.Installed = append(list.Installed, packages(id)...)
	}
	f.send(list)
}

// boot starts a new IMA log, in which a kernel has loaded only its early module.
func (f *testFleet) boot(kernel int) {
	early := module(kernel, "early")
	f.machine.IMALog = imaLog("ls=1") + fmt.Sprintf("10 00 ima-sig sha256:%s %s \n", early.Digest, early.Path)
}

// checkKernels compares the kernels whose late module the policy allows.
func (f *testFleet) checkKernels(want ...int) {
	f.t.Helper()
	var got []int
	files := f.storedPolicy().Files
	for number := 1; number <= 30; number++ {
		if files[module(number, "late")] {
			got = append(got, number)
		}
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("the policy has the kernels %v, want %v: %v", got, want, slices.Collect(maps.Keys(files)))
	}
}

// newKernelsFleet returns a checked host that runs the first of its 30 kernels.
func newKernelsFleet(t *testing.T) *testFleet {
	f := newCheckedFleet(t)
	f.boot(1)
	for _, count := range []int{1, 2, 9, 30} {
		f.installKernels(count, release(1))
		f.settle()
		f.checkAssigned()
		f.checkKernels(slices.Compact([]int{1, count})...)
	}
	return f
}

func TestPolicyGetsBootedKernelBeforeAgentIsAdded(t *testing.T) {
	for name, afterBoot := range map[string]fleetStep{
		"new list":  func(f *testFleet) { f.installKernels(30, release(7)) },
		"late list": func(*testFleet) {},
		"late list, and a job for another reason": func(f *testFleet) {
			f.setAdditions("omen-local", program("job=1"))
			f.poll()
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newKernelsFleet(t)
			f.boot(7)
			afterBoot(f)
			before(addAgent, func(f *testFleet) {
				if !f.storedPolicy().Files[module(7, "late")] {
					t.Error("the agent is added without the modules of its kernel")
				}
			})(f)
			f.apply("given-up")
			f.settle()
			if !slices.Contains(f.Changes, addAgent) {
				t.Errorf("changes %q", f.Changes)
			}
			f.installKernels(30, release(7))
			f.settle()
			f.checkAssigned()
			f.checkKernels(7, 30)
		})
	}
}

func TestKernelInLogStaysDespiteOldList(t *testing.T) {
	f := newKernelsFleet(t)
	f.boot(7)
	f.apply("given-up")
	f.settle()
	f.setAdditions("omen-local", program("job=1"))
	f.settle()
	f.prune()
	f.checkKernels(1, 7, 30)
}

func TestNoKernelIsDroppedWithoutLog(t *testing.T) {
	for _, change := range []fleetStep{failRequest("GET agent/quotes/integrity"), func(f *testFleet) { f.machine.IMALog = "" }} {
		f := newKernelsFleet(t)
		change(f)
		f.installKernels(30, release(7))
		f.settle()
		f.checkAssigned()
		f.checkKernels(1, 7, 30)
	}
}

func TestAgentWithSpareKernelsIsNotAddedWithoutLog(t *testing.T) {
	f := newKernelsFleet(t)
	failRequest("GET agent/quotes/integrity")(f)
	f.apply("given-up")
	f.settle()
	f.checkNotAdded()
	if detail := f.web().Programs.Detail; !strings.Contains(detail, "cannot read the IMA log") {
		t.Errorf("detail %q", detail)
	}
}

func TestHostThatNamesNoKernelKeepsAll(t *testing.T) {
	f := newCheckedFleet(t)
	f.boot(1)
	f.installKernels(4, "")
	f.settle()
	f.prune()
	f.checkKernels(1, 2, 3, 4)
	if format := f.web().Programs.ListFormat; format != packagelist.Format {
		t.Errorf("the answer names the format %d", format)
	}
}
