// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// A file is one version of fleet.toml.
type file struct {
	choices       [6]int // indexes into alternatives
	isRenamed     bool   // whether the profile blog is called blog2
	hook          string // argument of a hook for shop; "" for none
	lacksBlog     bool
	isUnreachable bool
}

const clientSlot = 0

// alternatives returns the lines that each part of the host's table can have.
func alternatives() [6][]string {
	return [6][]string{
		{"tls-client = 'c.DOMAIN'", "tls-client = {names = 'c.DOMAIN', files.owner = 'www-data'}", ""},
		{"shop.names = ['a.DOMAIN', 'b.DOMAIN']", "shop.names = ['b.DOMAIN', 'a.DOMAIN']", "shop.names = 'a.DOMAIN'"},
		{"", "shop.key = 'file'", "shop.ttl = '2h'"},
		{"", "BLOG.key = 'file'", "BLOG.files.key_mode = '0640'"},
		{"", "seal.policy = 'none'", "seal.pcrs = [0, 7]"},
		{"alarm.command = ['/bin/true', 'from-fleet']", "alarm.command = ['/bin/echo', 'from-fleet']"},
	}
}

// edited changes at most two parts, so that some services usually stay untouched.
func (f file) edited(random *rand.Rand) file {
	for _, slot := range random.Perm(len(f.choices) + 1)[:2] {
		if slot == len(f.choices) {
			f.isRenamed = !f.isRenamed
			continue
		}
		count := len(alternatives()[slot])
		f.choices[slot] = (f.choices[slot] + 1 + random.IntN(count-1)) % count
	}
	return f
}

func (f file) render(fleet Fleet) string {
	lines := []string{fleet.Header, "BLOG.names = 'blog.DOMAIN'"}
	for slot, choice := range f.choices {
		lines = append(lines, alternatives()[slot][choice])
	}
	if f.hook != "" {
		lines = append(lines, "shop.service.reload = ['/etc/shop-hook', '"+f.hook+"']")
	}
	if f.isUnreachable {
		lines = append(lines, "ssh = 'root@"+fleet.HostName+":1'")
	}
	lines = slices.DeleteFunc(lines, func(line string) bool { return f.lacksBlog && strings.HasPrefix(line, "BLOG") })
	lines = append(lines, "[profile.shop]", profile("shop", fleet.HasSystemd), "[profile.BLOG]", profile("blog", fleet.HasSystemd))
	blog := "blog"
	if f.isRenamed {
		blog = "blog2"
	}
	return strings.NewReplacer("DOMAIN", fleet.Domain, "BLOG", blog).Replace(strings.Join(lines, "\n"))
}

func profile(service string, hasSystemd bool) string {
	control := "start = ['/usr/sbin/nginx', '-c', '/etc/%[1]s.conf'], pid_file = '/run/%[1]s.pid', user = 'root'"
	if hasSystemd {
		control = "unit = '%[1]s.service'"
	}
	return fmt.Sprintf("files = {directory = '/etc/ssl/%[1]s', combined = 'tls.pem'}\nservice = {action = 'restart', probe = '127.0.0.1:%[2]d', "+control+"}", service, ports()[service])
}
