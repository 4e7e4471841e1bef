"""Pure idioms of popular packages."""

import datetime
import io

import attrs
import dateutil.parser
import dateutil.relativedelta
import dateutil.rrule
import jinja2
import jsonschema
import msgpack
import msgspec
import networkx as nx
import numpy as np
import pandas as pd
import prometheus_client
import pyarrow as pa
import pyarrow.compute as pc
import pydantic
import pytz
import scipy.optimize
import scipy.sparse
import scipy.spatial
import scipy.stats
import sortedcontainers
import yaml
from bs4 import BeautifulSoup
from opentelemetry import metrics, trace
from packaging.specifiers import SpecifierSet
from packaging.version import Version

from tests.framework.corpus.subject import Subject

ORDERS = [{"id": n, "customer": f"c{n % 3}", "total": 7.0 * n % 11} for n in range(8)]
SCHEMA = {"type": "object", "properties": {"id": {"type": "integer", "minimum": 0}}, "required": ["id"]}
REGISTRY = prometheus_client.CollectorRegistry()
PLACED = prometheus_client.Counter("placed", "Orders", ["customer"], registry=REGISTRY)
LATENCY = prometheus_client.Histogram("latency", "Seconds", registry=REGISTRY)
TRACER, SHIPPED = trace.get_tracer(__name__), metrics.get_meter(__name__).create_counter("shipped")


class Customer(pydantic.BaseModel):
    name: str = pydantic.Field(min_length=1)
    since: datetime.date | None = None

    @pydantic.field_validator("name")
    @classmethod
    def capitalize(cls, name):
        return name.title()


@attrs.define
class Item:
    name: str = attrs.field(validator=attrs.validators.instance_of(str))
    count: int = attrs.field(default=1, converter=int)


class Event(msgspec.Struct):
    name: str


class Packages(Subject):
    def __init__(self, size):
        super().__init__(size)
        self.generator, self.frame = np.random.default_rng(7), pd.DataFrame(ORDERS)

    def numpy_arithmetic(self):
        matrix = np.arange(12.0).reshape(3, 4)
        return np.clip(matrix @ matrix.T, 0, 99).mean(axis=0), np.where(matrix > 5, 1, 0).sum(), np.argsort(-matrix[0])

    def numpy_statistics(self):
        values = np.array([order["total"] for order in ORDERS])
        return np.percentile(values, [50, 99]), np.unique(values, return_counts=True), np.histogram(values, 3)

    def numpy_linear_algebra(self):
        return np.linalg.solve(np.eye(3) * 2, np.ones(3)), np.linalg.norm(np.fft.rfft([1, 2, 3, 4]))

    def numpy_random(self):
        return self.generator.normal(size=3), np.random.rand(2), np.random.default_rng(1).integers(9)

    def numpy_text(self):
        with np.errstate(divide="ignore"):
            return str(np.log(np.arange(3.0)))

    def pandas_groupby(self):
        return self.frame.groupby("customer")["total"].agg(["sum", "mean"]).to_dict()

    def pandas_append(self):
        self.frame = pd.concat([self.frame, pd.DataFrame(ORDERS[:1])], ignore_index=True)
        self.frame.loc[self.frame["total"] > 9, "total"] = 9.0

    def pandas_merge(self):
        names = pd.DataFrame({"customer": ["c0", "c1"], "name": ["ada", "bob"]})
        merged = self.frame.merge(names, how="left").fillna({"name": "?"}).sort_values("total")
        return merged["name"].str.upper().tolist()

    def pandas_time_series(self):
        series = pd.Series(range(48), pd.date_range(pd.to_datetime("2030-01-01"), periods=48, freq="h"))
        return series.resample("D").sum().rolling(2).mean().tolist()

    def pandas_query(self):
        return self.frame.query("total > 3").apply(lambda row: row["total"] * 2, axis=1).describe().to_dict()

    def pandas_csv_in_memory(self):
        return pd.read_csv(io.StringIO(self.frame.to_csv(index=False))).to_json(orient="records")

    def arrow_table(self):
        return pc.sum(pa.Table.from_pylist(ORDERS)["total"]).as_py()

    def pydantic_model(self):
        customer = Customer.model_validate({"name": "ada", "since": "2030-01-02"})
        return Customer.model_validate_json(customer.model_dump_json()).model_copy(update={"name": "Bob"})

    def pydantic_error(self):
        try:
            Customer(name="")
        except pydantic.ValidationError as error:
            return error.errors()[0]["msg"], str(error)

    def pydantic_adapter(self):
        return pydantic.TypeAdapter(list[int]).validate_python(["1", 2])

    def attrs_class(self):
        return attrs.asdict(attrs.evolve(Item("book", "2"), count=3))

    def dateutil_parse(self):
        return dateutil.parser.parse("2 January 2030 3pm") + dateutil.relativedelta.relativedelta(months=1)

    def dateutil_recurrence(self):
        return list(dateutil.rrule.rrule(dateutil.rrule.WEEKLY, datetime.datetime(2030, 1, 1), count=3))

    def pytz_conversion(self):
        return pytz.timezone("Asia/Tokyo").localize(datetime.datetime(2030, 1, 1)).astimezone(pytz.utc).isoformat()

    def yaml_round_trip(self):
        return yaml.safe_load(yaml.safe_dump(ORDERS))

    def jsonschema_validate(self):
        jsonschema.validate(ORDERS[0], SCHEMA)
        return [error.message for error in jsonschema.Draft202012Validator(SCHEMA).iter_errors({"id": -1})]

    def networkx_paths(self):
        graph = nx.DiGraph([("a", "b"), ("b", "c"), ("a", "c")])
        return nx.shortest_path(graph, "a", "c"), list(nx.topological_sort(graph))

    def scipy_statistics(self):
        return scipy.stats.norm.cdf(1.0), scipy.stats.ttest_ind([1, 2, 3], [2, 3, 5]).pvalue

    def scipy_optimize(self):
        return scipy.optimize.minimize(lambda x: (x[0] - 2) ** 2, [0.0]).x

    def scipy_sparse_and_spatial(self):
        return scipy.sparse.csr_array(np.eye(3)) @ np.ones(3), scipy.spatial.KDTree(np.eye(3)).query([1, 0, 0])

    def packaging_versions(self):
        return str(max(map(Version, ["1.10", "1.9"]))), "1.10" in SpecifierSet(">=1.9,<2")

    def sorted_containers(self):
        return list(sortedcontainers.SortedDict({3: "c", 1: "a"}).irange(2))

    def jinja_template(self):
        return jinja2.Template("{% for o in orders %}{{ o.customer | upper }} {% endfor %}").render(orders=ORDERS)

    def message_formats(self):
        return msgpack.unpackb(msgpack.packb(ORDERS)), msgspec.json.decode(b'{"name": "paid"}', type=Event)

    def html_parsing(self):
        return BeautifulSoup("<p>Hello <b>you</b></p>", "html.parser").find("b").get_text()

    def prometheus_counter(self):
        PLACED.labels(customer="ada").inc()

    def prometheus_timer(self):
        with LATENCY.time():
            return len(self.records)

    def opentelemetry_span(self):
        with TRACER.start_as_current_span("ship") as span:
            span.set_attribute("order", 7)
            SHIPPED.add(1)
