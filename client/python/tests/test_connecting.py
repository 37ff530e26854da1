"""Addresses, variables, TLS and tokens."""

import pytest

import qute_client
from apis import stored, texts


@pytest.fixture(scope="module")
def files(tls_cluster):
    """The credentials of `shop`, who may use the topic `orders`."""
    for command in (
        "topic create orders --partitions 1",
        "cert client shop",
        "user add shop --save shop.token",
        "acl add shop all topic:orders",
        "cert ca --dir other",
    ):
        tls_cluster.qute(command)
    names = {"ca": "ca.pem", "certificate": "shop.pem", "key": "shop-key.pem", "token_file": "shop.token"}
    return {argument: tls_cluster.directory / name for argument, name in names.items()}


def test_arguments_override_variables(api, cluster, nowhere, topic, monkeypatch):
    monkeypatch.setenv("QUTE_BOOTSTRAP", cluster.bootstrap)
    for bootstrap in None, [nowhere, cluster.bootstrap], f"qute://{nowhere},{cluster.bootstrap}":
        with api.client(bootstrap) as client:
            assert client.describe_topic(topic).name == topic
    with api.client(nowhere, call_timeout=0.2) as client, pytest.raises(qute_client.Unreachable, match=nowhere):
        client.list_topics()


@pytest.mark.parametrize("variable", ["QUTE_CLIENT_CALL_TIMEOUT_MS", "QUTE_CLIENT_MISSPELT"])
def test_a_wrong_variable_is_named(api, monkeypatch, variable):
    monkeypatch.setenv(variable, "soon")
    with pytest.raises(ValueError, match=variable):
        api.client()


@pytest.mark.parametrize("variables", [0, 1, 3], ids=["arguments", "mixed", "variables"])
@pytest.mark.parametrize("names", [["ca", "token_file"], ["ca", "certificate", "key"]], ids=["token", "certificate"])
def test_credentials_give_the_rights_of_their_user(api, tls_cluster, files, monkeypatch, names, variables):
    monkeypatch.setenv("QUTE_BOOTSTRAP", tls_cluster.bootstrap)
    for name in names[:variables]:
        monkeypatch.setenv(f"QUTE_CLIENT_{name.upper()}", str(files[name]))
    with api.client(**{name: files[name] for name in names[variables:]}) as client:
        assert texts(stored(client, "orders", start=client.send("orders", "melon").offset)) == ["melon"]
        with pytest.raises(qute_client.Denied) as raised:
            client.create_topic("salaries")
        assert raised.value.code == "denied"


def test_a_wrong_token_or_ca_is_refused(api, tls_cluster, files, tmp_path):
    token = files["token_file"].read_text().strip()[:-8] + "A" * 8
    (tmp_path / "wrong").write_text(token)
    for code, ca in ("unauthenticated", files["ca"]), ("tls", tls_cluster.directory / "other/ca.pem"):
        client = api.client(tls_cluster.bootstrap, ca=str(ca), token_file=tmp_path / "wrong")
        with client, pytest.raises(qute_client.QuteError) as raised:
            client.list_topics()
        assert raised.value.code == code and token not in str(raised.value)


def test_a_closed_client_stays_closed(qute, topic):
    qute.close()
    with pytest.raises(qute_client.Closed):
        qute.list_topics()
    with pytest.raises(qute_client.Closed):
        stored(qute, topic)
    for write in qute.send, qute.enqueue:
        with pytest.raises(qute_client.Closed):
            write(topic, "x")
