# SPDX-License-Identifier: Apache-2.0

# Exit code 9 means that an operator must approve the host, or record its login key.
# omen-agent-join.service then waits and joins.
- name: Run omen-agent join
  ansible.builtin.command:
    argv: "{{ ['omen-agent', '--output=json', 'join', '--no-wait'] + omen_agent_flags + ['--'] + omen_agent_join_arguments }}"
    stdin: "{{ omen_agent_settings | default(omit) }}"
  vars:
    omen_agent_flags: "{{ omen_agent_settings_flags + omen_agent_force_flags }}"
    omen_agent_settings_flags: "{{ ['--settings=-', '--prune'] if omen_agent_settings is defined else [] }}"
    omen_agent_force_flags: "{{ ['--force'] if omen_agent_force | default(false) | bool else [] }}"
    # Ansible would copy the settings into the host's log, which other users may read.
    ansible_no_target_syslog: true
  register: omen_agent_join
  changed_when: omen_agent_join.rc == 0 and not (omen_agent_join.stdout | from_json).already
  failed_when: omen_agent_join.rc not in [0, 9]
  when: not ansible_check_mode

# Only this role uses the file. It makes new arguments count as a change when the join cannot
# report one: in check mode, and while the host waits for approval.
- name: Record the join arguments
  ansible.builtin.copy:
    content: |
      {{ omen_agent_join_arguments | join(' ') }}
    dest: /etc/omen-agent/ansible-join-arguments
    mode: "0600"

- name: Report the result of the join
  when: not ansible_check_mode
  vars:
    omen_agent_result: "{{ omen_agent_join.stdout | from_json }}"
  block:
    - name: Show the approval code
      ansible.builtin.debug:
        msg: Run 'omen approve {{ inventory_hostname_short }}' and enter the code {{ omen_agent_result.code }}
      when: omen_agent_result.code is defined

    - name: Show the login key that OpenBao has refused
      ansible.builtin.debug:
        msg: >-
          The host waits until its login key {{ omen_agent_result.login_key }} is recorded.
          See "Repair a lost login key" in hosts.md in Omen's manual.
      when: omen_agent_result.login_key is defined

    - name: Show certificates that are installed but not in use
      ansible.builtin.debug:
        var: omen_agent_result.not_proven
      when: omen_agent_result.not_proven is defined

    # A join that has nothing to do does not contact OpenBao.
    - name: Check that OpenBao still accepts the host
      ansible.builtin.command:
        argv: [omen-agent, login]
      changed_when: false
      when: omen_agent_result.already | default(false)
