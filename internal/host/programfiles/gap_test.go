// SPDX-License-Identifier: Apache-2.0

package programfiles

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	measureAll = "measure func=BPRM_CHECK mask=MAY_EXEC\nmeasure func=FILE_MMAP\n"
	skipTmpfs  = "dont_measure fsmagic=0x01021994"
)

func TestGapNamesTheRuleThatExemptsPrograms(t *testing.T) {
	const none, tmpfs, overlay = report.GapNone, report.GapTmpfs, report.GapOverlay
	for policy, want := range map[string]report.IMAGap{
		string(must.Get(os.ReadFile("../../../dist/ima/ima-policy"))(t)): {Kind: none},

		"# TMPFS\r\n dont_measure\tfsmagic=0x01021994 \r\n" + measureAll:         {Kind: tmpfs, Rule: skipTmpfs},
		"dont_measure fsmagic=1021994\n" + measureAll:                            {Kind: tmpfs, Rule: "dont_measure fsmagic=1021994"},
		"dont_measure fsname=tmpfs func=MMAP_CHECK\n" + measureAll:               {Kind: tmpfs, Rule: "dont_measure fsname=tmpfs func=MMAP_CHECK"},
		"dont_measure uid>999\n" + measureAll:                                    {Kind: tmpfs, Rule: "dont_measure uid>999"},
		"dont_measure fsname=overlay\n" + skipTmpfs + "\n" + measureAll:          {Kind: tmpfs, Rule: skipTmpfs},
		"measure func=BPRM_CHECK uid=0\n":                                        {Kind: tmpfs},
		"measure func=BPRM_CHECK fsmagic=0xEF53\n":                               {Kind: tmpfs},
		"dont_measure fsmagic=0x794C7630\n" + measureAll:                         {Kind: overlay, Rule: "dont_measure fsmagic=0x794C7630"},
		measureAll + skipTmpfs:                                                   {Kind: none},
		"# " + skipTmpfs + "\n" + measureAll:                                     {Kind: none},
		skipTmpfs + " func=FILE_CHECK\n" + measureAll:                            {Kind: none},
		"dont_appraise fsmagic=0x01021994\n" + measureAll:                        {Kind: none},
		"dont_measure obj_type=var_log_t\nmeasure func=BPRM_CHECK pcr=10\n":      {Kind: none},
		"dont_measure fsmagic=0x9fa0\ndont_measure mask=MAY_READ\n" + measureAll: {Kind: none},
	} {
		want.File = systemdPolicyFile
		if got := FindGap(newHost(t, files{systemdPolicyFile: policy, policyFile: measureAll})); got != want {
			t.Errorf("%q: got %+v, want %+v", policy, got, want)
		}
	}
}

func TestGapWithoutFileDependsOnKernel(t *testing.T) {
	for _, tc := range []struct {
		commandLine, release string
		want                 report.IMAGapKind
	}{
		{"ro ima_policy=critical_data|tcb", "6.12.57+deb13-amd64", report.GapTmpfs},
		{"ro ima_tcb", "5.15.0-1-generic", report.GapTmpfs},
		{"ro ima_policy=tcb", "7.0.0-1-generic", report.GapNone},
		{"ro ima_policy=appraise_tcb", "7.0.0-1-generic", report.GapUnknown},
	} {
		if got := FindGap(newHost(t, files{"/proc/cmdline": tc.commandLine, "/proc/sys/kernel/osrelease": tc.release})); got.Kind != tc.want {
			t.Errorf("%+v: got %+v", tc, got)
		}
	}
}

func TestGapLastsUntilReboot(t *testing.T) {
	root := newHost(t, files{policyFile: skipTmpfs + "\n" + measureAll})
	must.OK(t, makeDir(filepath.Dir(root+gapRecord)))
	before := FindGap(root)
	must.OK(t, RecordGap(root, before))
	must.OK(t, write(root+policyFile, []byte(measureAll)))
	if got := FindGap(root); got != before || got.Kind != report.GapTmpfs {
		t.Errorf("before the reboot: %+v", got)
	}
	must.OK(t, os.RemoveAll(root+"/run"))
	if got := FindGap(root); got.Kind != report.GapNone {
		t.Errorf("after the reboot: %+v", got)
	}
}

// Whatever the policy is, OpenBao must accept the host's report.
func FuzzGapIsValid(f *testing.F) {
	f.Add(skipTmpfs + " template=\x1b\xffé\n" + measureAll)
	f.Add("measure uid<0 = fsmagic=")
	f.Fuzz(func(t *testing.T, policy string) {
		must.OK(t, (&report.Report{Version: "1", IMAGap: findGap(parseRules(policy))}).Check())
	})
}
