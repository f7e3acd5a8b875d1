# Installs Relevo as a replacement for keepalived, with the usual tasks of a keepalived role: find the program, read its version,
# validate and write the configuration, start the service, and reload it when the file changes.
#
#     ansible-playbook -i HOSTS examples/ansible/site.yml
#
# relevo-keepalived must already be installed on the hosts, at the path in the variable relevo_keepalived.
- name: Two nodes with a virtual IP
  hosts: all
  gather_facts: true
  vars:
    relevo_keepalived: /usr/sbin/relevo-keepalived
    keepalived_priority: 100
    keepalived_interface: eth0
    keepalived_addresses: [192.168.6.240/24]
  tasks:
    - name: Link keepalived to relevo-keepalived
      ansible.builtin.file:
        src: "{{ relevo_keepalived }}"
        dest: /usr/local/sbin/keepalived
        state: link

    - name: Read the version, on the first line of standard error
      ansible.builtin.command: keepalived --version
      environment:
        PATH: "/usr/local/sbin:{{ ansible_facts['env']['PATH'] }}"
      register: keepalived_version
      changed_when: false

    - name: Require a version that supports --config-test
      ansible.builtin.assert:
        that: keepalived_version.stderr_lines[0] | regex_search('[kK]eepalived v([0-9.]+) ', '\\1') | first is version('2.0.4', 'ge')

    - name: Create the configuration directory
      ansible.builtin.file:
        path: /etc/keepalived
        state: directory
        mode: "0755"

    - name: Install a unit like that of the keepalived package
      ansible.builtin.copy:
        dest: /etc/systemd/system/keepalived.service
        mode: "0644"
        content: |
          [Unit]
          Description=Keepalive Daemon (LVS and VRRP)
          After=network-online.target
          Wants=network-online.target
          ConditionFileNotEmpty=/etc/keepalived/keepalived.conf

          [Service]
          Type=notify
          EnvironmentFile=-/etc/default/keepalived
          ExecStart=/usr/local/sbin/keepalived --dont-fork $DAEMON_ARGS
          ExecReload=/bin/kill -HUP $MAINPID

          [Install]
          WantedBy=multi-user.target
      notify: Restart keepalived

    - name: Write the configuration, if it is valid
      ansible.builtin.template:
        src: keepalived.conf.j2
        dest: /etc/keepalived/keepalived.conf
        mode: "0640"
        validate: /usr/local/sbin/keepalived --config-test -f %s
      notify: Reload keepalived

    - name: Enable and start the service
      ansible.builtin.service:
        name: keepalived
        state: started
        enabled: true
        daemon_reload: true
      register: started

  handlers:
    - name: Restart keepalived
      ansible.builtin.service:
        name: keepalived
        state: restarted
      register: restarted
      when: started is not changed

    - name: Reload keepalived
      ansible.builtin.service:
        name: keepalived
        state: reloaded
      when: started is not changed and (restarted is undefined or restarted is skipped)
