"""An order knows its product, and the idempotency key of its form."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("example_project", "0006_delivery")]
    operations = [
        migrations.AddField(
            model_name="order",
            name="product",
            field=models.ForeignKey(
                "example_project.product", models.PROTECT, null=True, editable=False, related_name="orders"
            ),
        ),
        migrations.AddField(
            model_name="order", name="key", field=models.UUIDField(null=True, unique=True, editable=False)
        ),
    ]
