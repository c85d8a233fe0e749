"""The orders of the shop."""

from django.db import migrations, models
from django.utils import timezone


class Migration(migrations.Migration):
    dependencies = [("example_project", "0002_articles")]
    operations = [
        migrations.CreateModel(
            name="Order",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("placed", models.DateTimeField(db_index=True, default=timezone.now)),
                ("customer", models.CharField(max_length=60)),
                ("item", models.CharField(max_length=60)),
                ("total", models.DecimalField(decimal_places=2, max_digits=8)),
                (
                    "status",
                    models.CharField(choices=[("paid", "Paid"), ("shipped", "Shipped")], default="paid", max_length=10),
                ),
            ],
        )
    ]
