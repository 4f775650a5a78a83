// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"maps"
	"os"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/dpkg"
	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/testutil/aptrepo"
	"funlab.casa/omen/internal/testutil/dpkgtest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestEachVariantResolvesToItsOwnPrograms(t *testing.T) {
	f := newFixture(t)
	build := func(repo *aptrepo.Repository, name, variant string) published {
		return published(repo.Add(t, aptrepo.Package{Name: name, Architecture: "amd64", Variant: variant, Files: map[string]string{"/usr/bin/tool": "for " + variant}}))
	}
	plain, v3 := build(f.repo, "tool", ""), build(f.repo, "tool", "amd64v3")
	f.write(sourcesFile, f.repo.PublishSuite(t))
	withoutVariant := aptrepo.New(t)
	build(withoutVariant, "other", "")
	f.write(SourcesDir+"/other.sources", withoutVariant.PublishSuite(t))

	results := f.expect("resolved resolved resolved unknown")(f.resolve("web", plain.installed(), v3.installed(), v3.incoming(), named("missing")))
	for i, content := range []string{"for ", "for amd64v3", "for amd64v3"} {
		if !maps.Equal(results[i].Programs, allowlist.List{entry("/usr/bin/tool", content): true}) {
			t.Errorf("result %d has:\n%s", i, results[i].Programs.Encode())
		}
	}
}

// A phased update replaces the installed version in the index, but apt holds it back on most hosts.
func TestGuidesUpgradeLeavesNoUnknownVersionBehindPhasedUpdate(t *testing.T) {
	f := newFixture(t)
	f.repo.Add(t, aptrepo.Package{Name: "tool", Version: "2", Fields: "Phased-Update-Percentage: 0\n"})
	f.repo.Publish(t)
	host := dpkgtest.NewRoot(t, t.TempDir())
	host.Run("dpkg", "--install", dpkgtest.Build(t, "tool", "1"))
	host.Write("/etc/machine-id", strings.Repeat("1", 32)+"\n", 0o644)
	host.Write("/etc/apt/sources.list", "", 0o644)
	f.repo.Install(t, host.Dir)
	host.Run("apt-get", "update")

	guide := must.Get(os.ReadFile("../../../docs/keylime.md"))(t)
	fromGuide := regexp.MustCompile(`# apt-get (.*dist-upgrade.*)`).FindSubmatch(guide)[1]
	for _, step := range []struct{ args, want string }{{"dist-upgrade", "unknown"}, {string(fromGuide), "resolved"}} {
		host.Run("apt-get", strings.Fields(step.args)...)
		installed := must.Get(dpkg.System{Root: host.Dir}.List(t.Context()))(t).Installed
		f.expect(step.want)(f.resolve("web", Want{Package: installed[0]}))
	}
}
