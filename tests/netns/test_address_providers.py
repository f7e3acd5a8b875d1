"""``address_provider`` with the example scripts: AWS's client against moto, and a mock of Hetzner Cloud's API."""

from __future__ import annotations

import os
import re
import sys
import threading

import pytest

from tests.conftest import program
from tests.netns.local_service_rig import LocalServiceSite, documented
from tests.netns.provider_mock import API, ENDPOINT, SCRIPTS, Hetzner, number_of
from tests.support.daemon import LIMIT_S
from tests.support.network import PATH
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]


def start_nodes(site, command_of, environment, interval_s=2, priorities=(101, 102)):
    """Start the guide's instance. ``command_of`` returns a node's command, with ``{}`` in place of the action."""
    for node, peer in (site.nodes, reversed(site.nodes)):
        instance = documented("address_provider").replace("192.0.2.2", peer.address)
        instance = instance.replace("unicast_src_ip 192.0.2.1", f"unicast_src_ip {node.address}")
        instance = re.sub(r'"\S+ (attach|check) .*"', lambda found, node=node: f'"{command_of(node).format(found[1])}"', instance)
        instance = instance.replace("nopreempt", f"nopreempt\npriority {priorities[number_of(node) - 1]}")
        instance = instance.replace("address_provider {", f"address_provider {{\ninterval {interval_s}\ntimeout 10")
        node.file.write_text(site.configuration(node).partition("vrrp_script")[0] + instance)
        node.start(env={"PATH": PATH, **environment})
        site.wait_for_holder()  # the first node stays master, although its peer would win an election
    master = site.wait_for_holder()
    master.wait_for_problems()
    return master, site.peer_of(master)


@pytest.fixture
def hetzner(tmp_path):
    """Yield the API, the site, the master and the backup."""
    with LocalServiceSite(tmp_path) as site:
        with site.client.inside():
            api = site.enter_context(Hetzner())
        threading.Thread(target=api.serve_forever, daemon=True).start()
        site.callback(api.shutdown)
        (token := tmp_path / "token").write_text("secret\n")
        script = f"{sys.executable} {SCRIPTS}/hetzner-address"
        yield (
            api,
            site,
            *start_nodes(site, lambda node: f"{script} {{}} {token} {number_of(node)} 7", {"HCLOUD_ENDPOINT": ENDPOINT}),
        )


def test_planned_failover_succeeds_only_if_the_provider_moves_the_address(hetzner, tmp_path):
    api, site, master, backup = hetzner
    assert api.server == number_of(master)
    with (removed := tmp_path / "addresses").open("w") as output:
        master.host.start(["ip", "monitor", "address"], stdout=output)
    api.rejected.add(number_of(backup))
    failed = master.command("failover", "VI_1")
    assert (failed.returncode, "still attached here; this node is master again" in failed.stderr) == (1, True), failed
    site.wait_for_holder(master)
    backup.wait_for_problems()
    assert "HTTP 403" in backup.log()
    assert "192.0.2.80" not in removed.read_text()  # the provider has sent the clients to the master all the time

    api.rejected.clear()
    master.run("failover", "VI_1")
    assert api.server == number_of(backup)
    site.wait_for_holder(backup)
    wait_until(lambda: "192.0.2.80" in removed.read_text(), LIMIT_S, "the monitor shows the removal")


def test_token_that_could_not_attach_the_address_is_reported_before_a_takeover(hetzner, tmp_path):
    api, _, master, backup = hetzner
    (tmp_path / "token").write_text("read\n")
    backup.wait_for_problems(attachment_unknown="warning")
    master.wait_for_problems(peer_cannot_serve="warning")
    assert (api.server, "token_readonly" in backup.log()) == (number_of(master), True)


def test_mismatch_is_corrected_and_an_unreachable_provider_moves_nothing(hetzner):
    api, site, master, backup = hetzner
    api.rejected.add(number_of(master))
    api.server = number_of(backup)  # a late request of the other node
    master.wait_for_problems(vip_not_attached="critical")
    api.rejected.clear()
    master.wait_for_problems()
    assert api.server == number_of(master)
    site.wait_for_holder(master)  # the backup may have served the VIP meanwhile

    api.is_limited = True
    master.wait_for_problems(attachment_unknown="warning", peer_cannot_serve="warning")
    backup.wait_for_problems(attachment_unknown="warning")
    refused = master.command("failover", "--force", "VI_1")
    assert (refused.returncode, "nothing has moved" in refused.stderr) == (1, True), refused
    assert (site.holders(), backup.snapshot().vrrp.instances[0].became_master) == ([master], 0)


def test_former_master_serves_until_a_provider_that_is_down_has_moved_the_address(hetzner):
    api, site, master, backup = hetzner
    api.is_limited = True
    master.stop()
    site.wait_for_holder(backup)
    master.start(env={"PATH": PATH, "HCLOUD_ENDPOINT": ENDPOINT})
    wait_until(master.has_vip, LIMIT_S, master.log)
    assert (api.server, master.state()) == (number_of(master), "BACKUP")

    api.is_limited = False
    site.wait_for_holder(backup)
    assert api.server == number_of(backup)


def test_late_request_of_a_second_master_is_served_and_corrected(tmp_path):
    owner, requests, script = tmp_path / "owner", tmp_path / "requests", tmp_path / "provider"
    # The request of a node that is cut off gets no response, but the provider may still act on it.
    script.write_text(f'echo "$*" >>{requests}\n[ "$*" = "attach lb1" ] || [ "$(cat {owner})" = $2 ]\n')
    with LocalServiceSite(tmp_path) as site:
        owner.write_text(site.nodes[0].name)
        master, backup = start_nodes(site, lambda node: f"/bin/sh {script} {{}} {node.name}", {}, 3600, (150, 100))

        def await_requests(request, count=1):
            wait_until(lambda: requests.read_text().count(request) >= count, LIMIT_S, requests.read_text)

        drop = "add table inet t; add chain inet t input { type filter hook input priority 0; policy drop; }"
        backup.host.run(program("nft"), drop)
        await_requests(f"attach {backup.name}")
        backup.host.run(program("nft"), "delete table inet t")
        site.wait_for_holder(master)
        requests.write_text("")
        await_requests(f"check {backup.name}", 7)
        assert requests.read_text().count(f"check {master.name}") >= 4  # at most two of them are regular checks
        owner.write_text(backup.name)
        await_requests(f"attach {master.name}")
        wait_until(lambda: "vip_attached_to_backup" in backup.problems(), LIMIT_S, backup.log)
        wait_until(lambda: backup in site.holders(), LIMIT_S, backup.log)
        owner.write_text(master.name)
        site.wait_for_holder(master)


@pytest.mark.full
@pytest.mark.parametrize("kind", ["elastic", "private"])
def test_aws_example_moves_the_address_with_the_real_client(tmp_path, kind):
    path = f"{sys.prefix}/cloud/bin:{PATH}"
    aws, moto = program("aws", path), program("moto_server", path)
    environment = {
        "PATH": path,
        "AWS_ENDPOINT_URL": ENDPOINT,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    }
    with LocalServiceSite(tmp_path) as site:

        def ec2(command, query):
            variables = (f"{name}={value}" for name, value in environment.items())
            argv = ("env", "-i", *variables, aws, "--region", "eu-west-1", "--output", "text", "ec2", *command.split())
            return site.client.run(*argv, "--query", query).strip()

        site.client.start([moto, "-H", API[0], "-p", str(API[1])], env=environment)
        wait_until(lambda: f":{API[1]}" in site.client.run("ss", "-ltn"), LIMIT_S, "moto listens")
        network = ec2("create-vpc --cidr-block 192.0.2.0/24", "Vpc.VpcId")
        subnet = ec2(f"create-subnet --vpc-id {network} --cidr-block 192.0.2.0/24", "Subnet.SubnetId")
        create = f"create-network-interface --subnet-id {subnet}"
        interfaces = {node: ec2(create, "NetworkInterface.NetworkInterfaceId") for node in site.nodes}
        address = ec2("allocate-address --domain vpc", "AllocationId") if kind == "elastic" else "192.0.2.80"

        def has_address(node):
            return address in ec2(f"describe-network-interfaces --network-interface-ids {interfaces[node]}", "@")

        command = f"{SCRIPTS}/aws-address {{}} eu-west-1"
        master, backup = start_nodes(site, lambda node: f"{command} {interfaces[node]} {address}", environment)
        assert (has_address(master), has_address(backup)) == (True, False)
        master.stop()
        site.wait_for_holder(backup)
        wait_until(lambda: backup.snapshot().attachments == {"VI_1": "attached"}, LIMIT_S, backup.log)
        assert has_address(backup)
