// SPDX-License-Identifier: Apache-2.0

package settings

func (h *host) loginAsKeylime(code int) string {
	h.f.Helper()
	return h.run(code, h.LoginAsKeylimeCommand())
}

func (h *host) wantOnlyRootAdmitted() {
	h.f.Helper()
	h.f.wantContains(h.loginAsKeylime(exitRefused), "refused: login-key")
	h.run(0, "omen-agent login")
}

func testLoginKey(f *fixture, lvl level) {
	f.initialize()
	h := f.newHost()
	f.apply(lvl.fleetWith(h, "login_key", "true", "false"))
	h.wantOnlyRootAdmitted()

	f.apply(lvl.fleetWith(h, "login_key", "false", "true"), "--no-ssh")
	h.loginAsKeylime(0)

	f.apply(h.fleetTable())
	h.wantOnlyRootAdmitted()
}
