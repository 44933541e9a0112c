# Sets up a cluster on Debian or Ubuntu. docs/rudder/unattended.md explains it.
#
#   ansible-playbook -i inventory.ini -e package=/path/to/rudder_VERSION_amd64.deb cluster.yaml
#
# The first run makes two tokens, in the directory `tokens` beside the inventory. Keep them, and keep them secret.
- name: Set up a Rudder cluster
  hosts: servers:workers
  become: true
  gather_facts: false
  vars:
    random: {length: 64, chars: 0123456789abcdef}
    server_token: "{{ lookup('password', inventory_dir ~ '/tokens/server', **random) }}"
    worker_token: "{{ lookup('password', inventory_dir ~ '/tokens/worker', **random) }}"
    files:
      # The empty `token` removes one that config.yaml may have.
      server:
        token: "{{ server_token }}"
        worker-token: "{{ worker_token }}"
        config.yaml.d/cluster.yaml: |
          server: {{ groups.servers | to_json }}
          control-plane: true
          token:
          token-file: /etc/rudder/token
          worker-token-file: /etc/rudder/worker-token
      worker:
        token: "{{ worker_token }}"
        config.yaml.d/cluster.yaml: |
          server: {{ groups.servers | to_json }}
          token:
          token-file: /etc/rudder/token
    own_files: "{{ files.server if 'servers' in group_names else files.worker }}"

  tasks:
    - name: Copy the package
      ansible.builtin.copy: {src: "{{ package }}", dest: /var/cache/rudder.deb, mode: "644"}

    # Only once: an upgrade must take the machines in order.
    - name: Install it
      ansible.builtin.command: {cmd: apt-get install --yes /var/cache/rudder.deb, creates: /usr/bin/rudder}

    # Release 0.4.0 would refuse the settings and the tokens at its next start.
    - name: Ask which settings the installed release has
      ansible.builtin.command: rudder --help
      register: help
      changed_when: false

    - name: Write nothing unless every machine takes chosen tokens
      ansible.builtin.assert:
        that: "'--worker-token-file' in help.stdout"
        fail_msg: This machine's Rudder is too old. Upgrade all machines first.
        quiet: true
      any_errors_fatal: true

    - name: Create the directory of the settings
      ansible.builtin.file: {path: /etc/rudder/config.yaml.d, state: directory, mode: "755"}

    - name: Write the settings and the tokens
      ansible.builtin.copy: {content: "{{ own_files[item] }}", dest: "/etc/rudder/{{ item }}", mode: "600"}
      loop: "{{ own_files | list }}"
      diff: false
      notify: Restart where it runs

    - name: Check them
      ansible.builtin.command: rudder check-config
      changed_when: false

    - name: Apply changed settings
      ansible.builtin.meta: flush_handlers

    - name: Start Rudder
      ansible.builtin.systemd: {name: rudder, enabled: true, state: started, no_block: true}

    - name: Wait until the node is in the cluster
      ansible.builtin.command: systemctl show rudder --value --property StatusText
      register: status
      until: status.stdout is search('The cluster is ready|is a node of the cluster')
      retries: 100
      delay: 3
      changed_when: false

  handlers:
    - name: Restart where it runs
      ansible.builtin.command: systemctl try-restart rudder
      throttle: 1
