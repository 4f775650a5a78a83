// SPDX-License-Identifier: Apache-2.0

package install

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/install/internal/dirscan"
	"funlab.casa/omen/internal/util/errhint"
)

// shareFolder is for a folder of which a program reads every file: HAProxy does not start with a
// certificate that has no key beside it. It reports whether the files that agent.toml names can be
// written alone. If not, it refuses a first installation and warns at later ones.
func shareFolder(f *found, reader dirscan.Reader, item Item) (alone bool, err error) {
	if err = checkShared(reader, item); err == nil {
		return true, nil
	}
	err = fmt.Errorf("certificate %s: %s reads every file in %s, %w", item.Name, reader.Name, f.site.Set.Folder, err)
	if !f.current.ours {
		return false, err
	}
	f.site.Log.Warn("another program may not start", "error", err, "hint", errhint.Of(err))
	return false, nil
}

// checkShared refuses files that such a program cannot use.
func checkShared(reader dirscan.Reader, item Item) error {
	f := item.Files
	if reader.Pair {
		if name, is := strings.CutSuffix(f.Certificate, ".cert"); is && f.Key == name+".key" {
			return nil
		}
		return errhint.Errorf(fmt.Sprintf("set certificate = %q and key = %q in [certificate.files]", item.Name+".cert", item.Name+".key"),
			"and needs certificate and key as NAME.cert and NAME.key")
	}
	own := fmt.Sprintf(`or use folder = "/etc/haproxy/omen", and in haproxy.cfg: bind :443 ssl crt /etc/haproxy/omen/%s.pem`, item.Name)
	if f.Combined == "" {
		return errhint.Errorf(fmt.Sprintf("set combined = %q in [certificate.files]; %s", item.Name+".pem", own), "and needs certificate and key in one file")
	}
	others := slices.DeleteFunc([]string{f.Certificate, f.Leaf, f.Intermediates, f.CA, f.PKCS12}, func(name string) bool { return name == "" })
	if f.Key != "" && path.Ext(f.Key) != ".key" { // which is passed over
		others = append(others, f.Key)
	}
	if len(others) == 0 {
		return nil
	}
	return errhint.Errorf(fmt.Sprintf("remove %s from [certificate.files]; %s", strings.Join(others, " and "), own), "and does not start with %s there", others[0])
}
